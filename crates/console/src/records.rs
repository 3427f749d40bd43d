//! Reads, filters, formats and copies records.

pub(crate) mod decoder;
pub(crate) mod draft;
pub(crate) mod export;
pub(crate) mod fetch;
mod header_lines;
pub(crate) mod original;
pub(crate) mod outgoing;
pub(crate) mod payload;
pub(crate) mod query;
pub(crate) mod scan;
