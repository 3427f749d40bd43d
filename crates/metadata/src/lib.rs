//! The metadata image: replay of metadata records, deltas, snapshots.
//!
//! This crate is pure: it turns records into an immutable [`Image`] and a [`Delta`]. The quorum reads and writes logs
//! and snapshot files. The controller decides which records to write.

mod api_error;
mod cluster;
mod configs;
mod delta;
mod diff;
mod epoch_step;
mod error;
mod error_response;
mod features;
mod image;
mod inline_list;
mod loader;
mod min_isr;
mod mirroring;
mod partition;
mod partition_index;
mod quotas;
mod replay;
mod security;
mod snapshot;
mod topic_name;
mod topics;
mod update;
mod version;

pub use api_error::ApiError;
pub use cluster::{Broker, Cluster, Controller, Endpoint, VersionRange};
pub use configs::{ConfigMap, ConfigResource, ConfigResourceType, Configs};
pub use delta::{Delta, TopicsDelta};
pub use epoch_step::{may_span_step, stepped_epoch};
pub use error::ReplayError;
pub use error_response::{RequestError, error_response};
pub use features::{
    ELR_VERSION, Feature, FeatureError, Features, KRAFT_VERSION, METADATA_VERSION, MIN_ISR_VERSION, MIRROR_VERSION,
    POLICY_VERSION, SHARE_BACKOFF_VERSION, bootstrap_features, feature, features, registered_features,
};
pub use image::{Image, PRODUCER_ID_STEP, Provenance};
pub use inline_list::InlineList;
pub use loader::{Loaded, Loader};
pub use milena_acl::{Acl, Acls};
pub use mirroring::{mirror_level, nodes_without_mirroring};
pub use partition::{
    LeaderRecoveryState, NO_LEADER, NO_LEADER_CHANGE, Partition, directory_lost, directory_migrating,
    directory_unassigned,
};
pub use partition_index::{PartitionId, PartitionSet};
pub use quotas::{ClientQuotas, Quota, QuotaEntity, QuotaValues};
pub use replay::ImageBuilder;
pub use security::{DelegationToken, DelegationTokens, Revoked, ScramCredential, ScramCredentials};
pub use snapshot::VersionedRecord;
pub use topic_name::{
    MAX_NAME_LENGTH, OFFSETS_TOPIC, SCHEMAS_TOPIC, TRANSACTIONS_TOPIC, is_internal, schemas_topic_configs,
    validate_topic_name,
};
pub use topics::{Topic, Topics};
pub use update::Update;
pub use version::{MetadataVersion, MetadataVersionError};
