//! The KRaft controller as a state machine: requests, commits and time in; records and responses out.
//!
//! The crate uses no clock, disk or network, and random numbers are handed in. A driver feeds [`Engine`] with [`Event`]s
//! and executes its [`Effect`]s.
//!
//! | module | contents |
//! |---|---|
//! | `engine` | the committed and the pending image, deferred responses, leadership |
//! | `apis`, `request` | decodes a request, calls its handler, encodes the response |
//! | `cluster` | registrations, heartbeats, broker sessions, feature levels, producer ids |
//! | `reports`, `failover` | the logs that brokers report; when a silent or slow broker is replaced early |
//! | `partitions` | leader elections, ISR changes, reassignments, replica directories |
//! | `topics` | topic creation and deletion, replica placement |
//! | `mutations` | the quota on created and deleted partitions |
//! | `configs`, `config_records` | dynamic configs, and the changes of mirrors |
//! | `mirrors` | the states and leader epochs of mirrored topics, and the nodes that support them |
//! | `policies` | the effective configs and the partition counts that topic policies judge |
//! | `security` | ACLs, client quotas, SCRAM credentials, delegation tokens |
//! | `guarded` | the state and the records of the APIs that authorize each resource |
//! | `view`, `limits`, `work`, `error`, `duplicates` | what all handlers share |

mod apis;
mod cluster;
mod config_records;
mod configs;
mod duplicates;
mod engine;
mod error;
mod failover;
mod guarded;
mod limits;
mod mirrors;
mod mutations;
mod partitions;
mod policies;
mod reports;
mod request;
mod security;
#[cfg(test)]
mod testing;
mod topics;
mod view;
mod work;

pub use apis::authorizes_resources;
pub use configs::with_overrides;
pub use engine::{Append, Committed, Effect, Engine, Event, RequestId};
pub use request::{Request, RequestError, Sender};
pub use work::MAX_ITEMS_PER_ROUND;
