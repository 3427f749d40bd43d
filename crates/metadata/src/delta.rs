//! The difference between two images, for metadata publishers. It holds only names and ids. The values are in the
//! images.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::Uuid;
use milena_types::BrokerId;

use crate::configs::ConfigResource;
use crate::quotas::QuotaEntity;
use crate::security::Revoked;
use crate::topics::Topic;

/// Topics and partitions that changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicsDelta {
    /// Deleted topics by id, with their state in the old image.
    pub deleted: BTreeMap<Uuid, Arc<Topic>>,
    /// Topics that are in the new image but not in the old one.
    pub created: BTreeSet<Uuid>,
    /// Partitions of the new image that are new or changed, by topic id; those of created topics included.
    pub changed: BTreeMap<Uuid, BTreeSet<i32>>,
}

/// All changes between two images.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Delta {
    /// Feature names whose level was written.
    pub features: BTreeSet<String>,
    /// Brokers registered, changed or unregistered.
    pub brokers: BTreeSet<BrokerId>,
    /// Controllers registered or unregistered.
    pub controllers: BTreeSet<BrokerId>,
    /// Topics and partitions.
    pub topics: TopicsDelta,
    /// Resources whose configuration changed, those of deleted topics included.
    pub configs: BTreeSet<ConfigResource>,
    /// Entities whose quotas changed.
    pub client_quotas: BTreeSet<QuotaEntity>,
    /// Access control entries added or removed.
    pub acls: BTreeSet<Uuid>,
    /// SCRAM credentials (mechanism, user) set or removed.
    pub scram: BTreeSet<(i8, String)>,
    /// Delegation tokens set or removed.
    pub delegation_tokens: BTreeSet<String>,
    /// The credentials and tokens among those that were revoked.
    pub revoked: Revoked,
    /// Whether a producer id block was allocated.
    pub producer_ids: bool,
}

impl Delta {
    /// Whether nothing changed.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
