//! Coordinators: state machines that are each backed by one partition of an internal topic. The crate does no I/O. Time
//! and randomness are inputs, and records to write and replies to send are outputs.
//!
//! | module | contents |
//! |---|---|
//! | `engine` | the state machine trait and its event context |
//! | `runtime` | runs an engine: ordered writes, replies after commit, timers |
//! | `cost` | the limits on the work of one event |
//! | `load` | builds the state from the partition's log |
//! | `replay` | replays one batch into an engine |
//! | `records` | encodes the records of a write into batches |
//! | `timers` | deadlines by key |
//! | `expression` | client-supplied regular expressions |
//! | `partition` | maps a key to its partition |
//! | `group` | the state machine of `__consumer_offsets`: groups and their offsets |
//! | `share` | the state machine of `__share_group_state`, and share partitions |
//! | `transaction` | the state machine of `__transaction_state`: transactional ids and their transactions |

mod cost;
mod engine;
pub mod group;
mod load;
mod partition;
mod records;
mod replay;
mod runtime;
pub mod share;
#[cfg(test)]
mod test_log;
mod timers;
pub mod transaction;

pub use cost::Page;
pub use engine::{Cx, DeletedTopic, Engine, Input, Now, Replayed, Ticket};
pub use load::Loader;
pub use partition::partition_for;
pub use records::Records;
pub use replay::LoadError;
pub use runtime::{Runtime, coordinator_error};
pub use timers::Timers;
