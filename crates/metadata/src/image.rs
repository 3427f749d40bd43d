//! The metadata image: the state of the metadata log at one offset.

use std::sync::Arc;

use milena_acl::Acls;
use milena_types::{LeaderEpoch, Offset};

use crate::cluster::Cluster;
use crate::configs::Configs;
use crate::features::Features;
use crate::quotas::ClientQuotas;
use crate::security::{DelegationTokens, ScramCredentials};
use crate::topics::Topics;

/// A restore or the first mirror raises the next producer id to a multiple of this, away from the ids of the other cluster.
/// Brokers then discard the ids that they hold.
pub const PRODUCER_ID_STEP: i64 = 1 << 32;

/// The position in the metadata log that an image covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Provenance {
    /// Offset of the last record contained; `None` before the first one.
    pub last_contained_offset: Option<Offset>,
    /// Leader epoch of that record.
    pub last_contained_epoch: LeaderEpoch,
    /// Timestamp of the batch with that record, milliseconds since 1970; -1 for none.
    pub last_contained_timestamp: i64,
}

impl Provenance {
    /// Offset of the first record that is not contained.
    pub fn end_offset(&self) -> Offset {
        self.last_contained_offset.map_or(Offset::ZERO, |last| last + 1)
    }
}

impl Default for Provenance {
    fn default() -> Self {
        Self { last_contained_offset: None, last_contained_epoch: LeaderEpoch(0), last_contained_timestamp: -1 }
    }
}

/// The cluster metadata at one offset. It is immutable. Cloning only increments a few reference counts, and a derived
/// image shares all unchanged data with its base.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Image {
    pub(crate) provenance: Provenance,
    pub(crate) features: Arc<Features>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) topics: Topics,
    pub(crate) configs: Configs,
    pub(crate) client_quotas: ClientQuotas,
    pub(crate) next_producer_id: i64,
    pub(crate) acls: Acls,
    pub(crate) scram: ScramCredentials,
    pub(crate) delegation_tokens: DelegationTokens,
}

impl Image {
    /// The position in the log that this image covers.
    pub fn provenance(&self) -> Provenance {
        self.provenance
    }

    /// Finalized feature levels.
    pub fn features(&self) -> &Features {
        &self.features
    }

    /// Registered brokers and controllers.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// Topics and partitions.
    pub fn topics(&self) -> &Topics {
        &self.topics
    }

    /// Dynamic configuration.
    pub fn configs(&self) -> &Configs {
        &self.configs
    }

    /// Client quotas.
    pub fn client_quotas(&self) -> &ClientQuotas {
        &self.client_quotas
    }

    /// The first producer id that has not been allocated.
    pub fn next_producer_id(&self) -> i64 {
        self.next_producer_id
    }

    /// Access control entries.
    pub fn acls(&self) -> &Acls {
        &self.acls
    }

    /// SCRAM credentials.
    pub fn scram(&self) -> &ScramCredentials {
        &self.scram
    }

    /// Delegation tokens.
    pub fn delegation_tokens(&self) -> &DelegationTokens {
        &self.delegation_tokens
    }
}
