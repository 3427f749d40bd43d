//! Share sessions, and the share partitions of the partitions that this broker leads (KIP-932). A share partition is
//! loaded by its first fetch, and unloaded once its group has no session on this broker.
//!
//! | module | contents |
//! |---|---|
//! | `sessions` | the sessions and share partitions of each group |
//! | `hosted` | one share partition: its lock, its leadership and its state writes |
//! | `task` | a share partition's background work: loading, lock timeouts, the ends of waits, repeated writes, noticing resets |
//! | `read` | finds batches in the log and acquires their records |
//! | `limits` | divides the memory for jobs, and explains why a share partition takes no new record |
//! | `dead_letters` | writes undeliverable records to a group's dead-letter queue |
//! | `discarded` | counts and logs the undeliverable records of groups without such a queue |
//! | `waiting` | counts the records that wait for their next delivery |
//! | `context` | the components that these use, and the group configs |

mod context;
mod dead_letters;
mod discarded;
mod hosted;
mod limits;
mod read;
mod sessions;
mod task;
mod waiting;

pub(crate) use context::{ShareContext, ShareGroupConfig};
pub(crate) use dead_letters::LetterWriters;
pub(crate) use hosted::{AcknowledgeResponse, HostedShare};
pub(crate) use read::{AcquiredSlice, ReadOutcome, ShareRead};
pub(crate) use sessions::{FINAL_EPOCH, INITIAL_EPOCH, SessionMember, SessionRequest, ShareSessions, TopicIdPartition};
