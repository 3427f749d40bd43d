//! The state and the records of the controller's own decisions, and of the APIs that need a permission on the
//! cluster.

use milena_config::BrokerConfig;
use milena_metadata::{Broker, Image, Partition, PartitionSet, Topic};
use milena_protocol::{ErrorCode, MetadataRecord};
use milena_types::{BrokerEpoch, BrokerId, Offset};

use crate::policies::PartitionTotals;
use crate::reports::BrokerReports;
use crate::work::Work;

/// Records to append to the metadata log, in this order. Each is written in the record version that the image's
/// metadata version requires, and sets only fields of that version.
pub(crate) type Records = Vec<MetadataRecord<'static>>;

/// The state that a request is handled against, including the records of all earlier requests, committed or not.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) image: &'a Image,
    /// The level of `kraft.version`, which is not part of the image.
    pub(crate) kraft_version: i16,
    pub(crate) voters: &'a [BrokerId],
    /// This node's config, including dynamic settings. Supplies topic defaults, group limits and enabled operations.
    pub(crate) config: &'a BrokerConfig,
    pub(crate) totals: &'a PartitionTotals,
    pub(crate) reports: &'a BrokerReports,
    /// The offset that the request's first record gets.
    pub(crate) next_offset: Offset,
    /// Counts what a decision visits beyond the entries of its request and its records.
    pub(crate) work: &'a Work,
}

impl<'a> View<'a> {
    /// The partitions of a set, which count as work.
    pub(crate) fn partitions_in(self, set: PartitionSet) -> impl Iterator<Item = (&'a Topic, i32, &'a Partition)> {
        self.work.scan(self.image.topics().partitions_in(set))
    }

    /// The registration of the broker that sent a request.
    ///
    /// # Errors
    /// STALE_BROKER_EPOCH when the broker is not registered, or has another epoch.
    pub(crate) fn broker(&self, id: BrokerId, epoch: BrokerEpoch) -> Result<&'a Broker, ErrorCode> {
        let broker = self.image.cluster().broker(id).filter(|broker| broker.epoch == epoch);
        broker.map(|broker| &**broker).ok_or(ErrorCode::STALE_BROKER_EPOCH)
    }
}
