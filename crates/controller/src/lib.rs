//! Controller logic: takes a metadata image and a request, returns records and a response. It is pure: it uses no clock
//! or files, and the caller supplies randomness. State changes only when the records are replayed.
//!
//! | module | contents |
//! |---|---|
//! | `create_topics`, `name`, `assignment`, `placement` | topic creation: names, configs, replicas |
//! | `auto_create` | automatic topic creation |
//! | `create_partitions`, `delete_topics` | CreatePartitions and DeleteTopics |
//! | `alter_configs`, `config_records` | AlterConfigs and IncrementalAlterConfigs |
//! | `elect_leaders`, `reassignments` | leader election and partition reassignment |
//! | `unregister_broker` | UnregisterBroker |
//! | `unregister_controller` | UnregisterController |
//! | `update_features` | feature level changes |
//! | `producer_ids` | producer id blocks |
//! | `view`, `limits`, `error` | input state, per-request limits, errors |

mod alter_configs;
mod assignment;
mod auto_create;
mod config_records;
mod create_partitions;
mod create_topics;
mod delete_topics;
mod elect_leaders;
mod error;
mod limits;
mod name;
mod placement;
mod producer_ids;
mod reassignments;
mod repeated;
#[cfg(test)]
mod testing;
mod unregister_broker;
mod unregister_controller;
mod update_features;
mod view;

pub use alter_configs::{AlterOutcome, alter_configs, incremental_alter_configs};
pub use auto_create::{create_topics_automatically, is_internal};
pub use create_partitions::create_partitions;
pub use create_topics::create_topics;
pub use delete_topics::delete_topics;
pub use elect_leaders::{elect_leaders, refuse_elections};
pub use error::ApiError;
pub use limits::MAX_RECORDS;
pub use name::{MAX_NAME_LENGTH, validate_topic_name};
pub use producer_ids::{PRODUCER_ID_BLOCK, ProducerIdBlock, allocate_producer_ids};
pub use reassignments::{alter_partition_reassignments, list_partition_reassignments, refuse_reassignments};
pub use unregister_broker::{refuse_unregistration, unregister_broker};
pub use unregister_controller::{refuse_controller_unregistration, unregister_controller};
pub use update_features::{refuse_features, update_features};
pub use view::{Records, View};
