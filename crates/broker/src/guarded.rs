//! The broker's state for the APIs that need no right on the cluster: every lookup asks the authorizer or takes a proof.
//!
//! By name, permission is checked before existence, so that a client learns nothing about a topic that it may not see. An
//! id has to be resolved first.

mod coordinators;
mod env;
mod metadata;
mod replicas;
mod rules;

pub(crate) use coordinators::GuardedCoordinators;
pub(crate) use env::GuardedEnv;
pub use metadata::GuardedImage;
pub(crate) use metadata::{CoordinatorKey, GuardedMetadata};
pub(crate) use replicas::{GuardedReplicas, GuardedTopics};
