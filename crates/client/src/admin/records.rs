//! Listing the offsets of partitions, and deleting records from their start.

use milena_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

use super::leaders::PartitionRequests;
use super::topics::CONTROLLER_TIMEOUT;
use super::{Admin, Outcomes, TopicPartition, by_topic};
use crate::call::Target;
use crate::error::{Error, check};

/// Selects an offset of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The offset that the next record will get.
    Latest,
    /// The offset of the record with the largest timestamp.
    MaxTimestamp,
    /// The first offset on the broker's local disk.
    EarliestLocal,
    /// The last offset in remote storage.
    LatestTiered,
    /// The first offset that is not yet uploaded to remote storage.
    EarliestPendingUpload,
    /// The offset of the first record with this timestamp or a later one, in milliseconds since the Unix epoch.
    Timestamp(i64),
}

impl OffsetSpec {
    /// The `timestamp` value for the request, and the first ListOffsets version that supports it.
    const fn to_request(self) -> (i64, i16) {
        match self {
            Self::Timestamp(timestamp) => (timestamp, 1),
            Self::Latest => (-1, 1),
            Self::Earliest => (-2, 1),
            Self::MaxTimestamp => (-3, 7),
            Self::EarliestLocal => (-4, 8),
            Self::LatestTiered => (-5, 9),
            Self::EarliestPendingUpload => (-6, 11),
        }
    }
}

/// The result of an offset lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListedOffset {
    /// The offset; `None` when there is no such record.
    pub offset: Option<i64>,
    /// The record's timestamp, for a lookup by timestamp.
    pub timestamp: Option<i64>,
    /// The leader epoch of the record.
    pub leader_epoch: Option<i32>,
}

impl Admin {
    /// Looks up offsets. The results are sorted by partition.
    pub async fn list_offsets(
        &self,
        specs: Vec<(TopicPartition, OffsetSpec)>,
    ) -> Outcomes<TopicPartition, ListedOffset> {
        self.list_offsets_with_isolation(specs, 0).await
    }

    /// Looks up offsets as a consumer with this isolation level sees them.
    pub(crate) async fn list_offsets_with_isolation(
        &self,
        specs: Vec<(TopicPartition, OffsetSpec)>,
        isolation_level: i8,
    ) -> Outcomes<TopicPartition, ListedOffset> {
        self.call_leaders("ListOffsets", specs, |leader, specs| {
            self.list_offsets_at_broker(leader, isolation_level, specs)
        })
        .await
    }

    async fn list_offsets_at_broker(
        &self,
        leader: i32,
        isolation_level: i8,
        specs: PartitionRequests<OffsetSpec>,
    ) -> Result<Outcomes<TopicPartition, ListedOffset>, Error> {
        let partition = |(partition_index, spec): (i32, OffsetSpec)| ListOffsetsPartition {
            partition_index,
            timestamp: spec.to_request().0,
            ..Default::default()
        };
        let topics = by_topic(specs.iter().map(|(partition, spec)| (partition, *spec)));
        let topic = |(name, partitions): (&str, Vec<(i32, OffsetSpec)>)| ListOffsetsTopic {
            name: name.to_owned().into(),
            partitions: partitions.into_iter().map(partition).collect(),
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: topics.into_iter().map(topic).collect(),
            isolation_level,
            timeout_ms: CONTROLLER_TIMEOUT,
            ..Default::default()
        };
        let first = specs.iter().map(|(_, spec)| spec.to_request().1).max().unwrap_or(1);
        let call = self.client.call(Target::Broker(leader), &request).versions(first..);
        let call = call.once_at_leader_of(specs.iter().map(|(partition, _)| partition));
        let read = call.read(|response| {
            let all = response.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|found| {
                    let listed = ListedOffset {
                        offset: (found.offset >= 0).then_some(found.offset),
                        timestamp: (found.timestamp >= 0).then_some(found.timestamp),
                        leader_epoch: (found.leader_epoch >= 0).then_some(found.leader_epoch),
                    };
                    let partition = TopicPartition::new(topic.name.as_ref(), found.partition_index);
                    (partition, check(found.error_code, None).map(|()| listed))
                })
            });
            Ok(all.collect())
        });
        read.await
    }

    /// Deletes the records before the given offsets; -1 deletes all. Returns each partition's new low watermark.
    pub async fn delete_records(&self, before: Vec<(TopicPartition, i64)>) -> Outcomes<TopicPartition, i64> {
        self.call_leaders("DeleteRecords", before, |leader, before| self.delete_records_at_broker(leader, before)).await
    }

    async fn delete_records_at_broker(
        &self,
        leader: i32,
        before: PartitionRequests<i64>,
    ) -> Result<Outcomes<TopicPartition, i64>, Error> {
        let partition = |(partition_index, offset): (i32, i64)| DeleteRecordsPartition { partition_index, offset };
        let topics = by_topic(before.iter().map(|(partition, offset)| (partition, *offset)));
        let topic = |(name, partitions): (&str, Vec<(i32, i64)>)| DeleteRecordsTopic {
            name: name.to_owned().into(),
            partitions: partitions.into_iter().map(partition).collect(),
        };
        let request =
            DeleteRecordsRequest { topics: topics.into_iter().map(topic).collect(), timeout_ms: CONTROLLER_TIMEOUT };
        let call = self.client.call(Target::Broker(leader), &request);
        let call = call.once_at_leader_of(before.iter().map(|(partition, _)| partition));
        let read = call.read(|response| {
            let all = response.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(|deleted| {
                    let partition = TopicPartition::new(topic.name.as_ref(), deleted.partition_index);
                    (partition, check(deleted.error_code, None).map(|()| deleted.low_watermark))
                })
            });
            Ok(all.collect())
        });
        read.await
    }
}
