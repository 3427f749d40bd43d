//! The delivery state of share groups (KIP-932). Their membership is in [`group`](crate::group).
//!
//! | module | contents |
//! |---|---|
//! | `api` | the persistent state of a share partition, and the operations on it |
//! | `batches` | merges overlapping state batches, and keeps those of a stored state |
//! | `states` | the share coordinator: the state machine of `__share_group_state` |
//! | `partition` | a share partition on its leader: acquisitions, acknowledgements and lock timeouts |

mod api;
mod batches;
mod partition;
mod states;

pub use api::{ShareError, ShareKey, ShareState, StateBatch, StateOperation, StateResult};
pub use partition::{
    Acknowledgement, AcquireLimits, Backoff, DeadLetter, DeliveryRules, Discarded, LogBatch, SharePartition, Stop,
};
pub use states::{ShareStates, StateRequest, StateSettings};
