//! A log directory's journal: a second copy of recently appended batches, so that one synchronous write makes the
//! appends of many logs durable. Kafka's files do not change, and Kafka ignores the journal.
//!
//! ```text
//! .milena-journal-0    | header | group | group | group | zeros ...
//! orders-3/
//!     journal-00c0ffee00c0ffee-0.deleted    the tag
//!     00000000000000000000.log
//! ```
//!
//! An *entry* says that a segment has certain bytes at a position. It counts only while the partition's directory has
//! the entry's [tag](tag). A log removes its tag before it changes bytes that it may have journaled, so under one tag
//! a position has one content. [`replay`](crate::replay()) can therefore write the entries in any order, and any number of times.
//!
//! The caller decides when to write a [`Group`], and [recycles](JournalFile::recycle) a file once no log
//! [needs](crate::Log::needs_journal) its entries.

mod file;
pub(crate) mod format;
pub(crate) mod tag;

pub use file::{JournalFile, journal_files, remove_journal};
pub use format::{Group, JournalEntry, JournalMark};
