//! A follower's side of the relay: what its requests ask for, and what it needs of the store.

use std::collections::BTreeMap;
use std::pin::Pin;

use bytes::Bytes;
use milena_protocol::messages::fetch_response::RelayPointer;
use milena_types::{BrokerId, Offset};

use super::session::PartitionId;

/// The tagged field `Relay` of a Fetch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RelayMode {
    /// An ordinary request.
    #[default]
    Off = 0,
    /// A relay fetcher asks for pointers.
    Pointers = 1,
    /// A relay fetcher whose downloads fail asks for records.
    Fallback = 2,
    /// A direct fetcher has no partitions, and only shows that its broker is prompt.
    Idle = 3,
}

impl RelayMode {
    /// An unknown value gets records.
    #[inline]
    pub fn from_wire(value: i8) -> Self {
        match value {
            1 => Self::Pointers,
            2 => Self::Fallback,
            3 => Self::Idle,
            _ => Self::Off,
        }
    }

    /// Whether the request shows how prompt the follower is. A relay fetcher also waits for the store.
    #[inline]
    pub fn is_evidence(self) -> bool {
        matches!(self, Self::Off | Self::Idle)
    }
}

/// Verified records with their first offsets, in the order of their pointers.
pub type RelayedRecords = BTreeMap<PartitionId, Vec<(Offset, Bytes)>>;

/// What followers need of the object store.
pub trait RelayStore: Send + Sync {
    /// Whether to ask this leader for pointers in the next request. False for a while after a failed download.
    fn is_usable(&self, leader: BrokerId) -> bool;

    /// The records of all pointers, or none if that fails or takes too long. It does not block.
    fn download<'a>(
        &'a self,
        leader: BrokerId,
        pointers: &'a [RelayPointer],
    ) -> Pin<Box<dyn Future<Output = RelayedRecords> + 'a>>;
}
