//! The requests beside the fetches. They use the same connection, so they reach the same leader.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use milena_log::EpochEnd;
use milena_metadata::PartitionId;
use milena_peers::controller_channel::check;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use milena_protocol::messages::{ListOffsetsRequest, OffsetForLeaderEpochRequest};
use milena_protocol::{ApiKey, ErrorCode, Uuid};
use milena_rpc::{RpcError, decode_response};
use milena_types::{LeaderEpoch, Offset};

use super::{Link, Partitions};
use crate::copy::copier::Round;

const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
/// Before Kafka 2.3 and version 3, OffsetForLeaderEpoch needs ClusterAction.
const EPOCH_VERSIONS: RangeInclusive<i16> = 3..=4;

/// `None` if the log has no such offset.
type Listed = Result<Option<Offset>, ErrorCode>;

impl Link<'_> {
    /// Asks a new leader where the epochs of the last copied records end. The next Fetch names the same leader epoch, so
    /// it reads the log that has responded.
    pub(super) async fn find_epoch_ends(&mut self, joined: Vec<PartitionId>) -> Result<(), RpcError> {
        let Partitions { copiers, names, by_name, .. } = &*self.partitions;
        let mut lookups = Vec::from_iter(joined.into_iter().filter_map(|id| Some((id, copiers[&id].doubted_epoch()?))));
        if lookups.is_empty() {
            return Ok(());
        }
        let Ok(version) = self.versions.highest(ApiKey::OFFSET_FOR_LEADER_EPOCH, &EPOCH_VERSIONS) else {
            return Ok(());
        };

        lookups.sort_unstable();
        let partition = |&(id, epoch): &(PartitionId, LeaderEpoch)| OffsetForLeaderPartition {
            partition: id.1,
            current_leader_epoch: LeaderEpoch::to_wire(copiers[&id].route.epoch),
            leader_epoch: epoch.0,
        };
        let topics = by_topic(&lookups).map(|(topic, lookups)| OffsetForLeaderTopic {
            topic: names[&topic].0.as_str().into(),
            partitions: lookups.iter().map(partition).collect(),
        });
        let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: topics.collect() };
        let frame = self.peer.call_connected(&request, version).await?;

        let mut ends = BTreeMap::new();
        for topic in decode_response::<OffsetForLeaderEpochRequest<'_>>(&frame, version)?.topics {
            let Some(local_id) = by_name.get(&*topic.topic) else { continue };
            for found in &topic.partitions {
                let end = LeaderEpoch::from_wire(found.leader_epoch).zip(Offset::from_wire(found.end_offset));
                let end = end.map(|(epoch, end_offset)| EpochEnd { epoch, end_offset });
                ends.insert((*local_id, found.partition), check(found.error_code).map(|()| end));
            }
        }

        for (id, _) in lookups {
            self.step(id, |copier| {
                match ends.remove(&id).unwrap_or(Err(ErrorCode::OFFSET_NOT_AVAILABLE)) {
                    Ok(Some(end)) => copier.on_epoch_end(end),
                    Err(code) if code.is_retriable() => return Err(code.into()),
                    // The source cannot tell, so only the records are compared.
                    Ok(None) | Err(_) => {}
                }
                Ok(())
            });
        }
        Ok(())
    }

    /// Continues the partitions whose offsets were out of range.
    pub(super) async fn find_ranges(&mut self, mut ids: Vec<PartitionId>, round: &Round) -> Result<(), RpcError> {
        ids.retain(|id| self.partitions.copiers.contains_key(id));
        let starts = self.list_offsets(&Vec::from_iter(ids.iter().map(|id| (*id, EARLIEST)))).await?;
        let ends = self.list_offsets(&Vec::from_iter(ids.iter().map(|id| (*id, LATEST)))).await?;

        let offset = |listed: Listed| listed?.ok_or(ErrorCode::OFFSET_NOT_AVAILABLE);
        for ((id, start), end) in ids.into_iter().zip(starts).zip(ends) {
            self.step(id, |copier| copier.out_of_range(offset(start)?..offset(end)?, round));
        }
        Ok(())
    }

    /// Finds out whether the records that the source has below a local log start are still within retention.
    pub(super) async fn find_retained(&mut self) -> Result<(), RpcError> {
        let now_ms = self.context.host.env.now_ms();
        let copiers = self.partitions.copiers.iter();
        let lookups = Vec::from_iter(copiers.filter_map(|(id, copier)| Some((*id, copier.retention_lookup(now_ms)?))));
        if lookups.is_empty() {
            return Ok(());
        }

        let listed = self.list_offsets(&lookups).await?;
        for ((id, timestamp), first) in lookups.into_iter().zip(listed) {
            if let Some(copier) = self.partitions.copiers.get_mut(&id) {
                copier.on_retained(timestamp, first, now_ms);
            }
        }
        Ok(())
    }

    /// Takes a timestamp for each partition, in the order of their ids.
    async fn list_offsets(&mut self, lookups: &[(PartitionId, i64)]) -> Result<Vec<Listed>, RpcError> {
        let Partitions { copiers, names, by_name, .. } = &*self.partitions;
        let partition = |&(id, timestamp): &(PartitionId, i64)| {
            let current_leader_epoch = LeaderEpoch::to_wire(copiers[&id].route.epoch);
            ListOffsetsPartition { partition_index: id.1, current_leader_epoch, timestamp }
        };
        let topics = by_topic(lookups).map(|(topic, lookups)| ListOffsetsTopic {
            name: names[&topic].0.as_str().into(),
            partitions: lookups.iter().map(partition).collect(),
        });
        let request = ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..Default::default() };
        let version = self.versions.highest(ApiKey::LIST_OFFSETS, &(1..=6))?;
        let frame = self.peer.call_connected(&request, version).await?;

        let mut offsets = BTreeMap::new();
        for topic in decode_response::<ListOffsetsRequest<'_>>(&frame, version)?.topics {
            let Some(local_id) = by_name.get(&*topic.name) else { continue };
            for listed in &topic.partitions {
                let offset = check(listed.error_code).map(|()| Offset::from_wire(listed.offset));
                offsets.insert((*local_id, listed.partition_index), offset);
            }
        }
        Ok(lookups.iter().map(|(id, _)| offsets.remove(id).unwrap_or(Err(ErrorCode::OFFSET_NOT_AVAILABLE))).collect())
    }
}

fn by_topic<T>(lookups: &[(PartitionId, T)]) -> impl Iterator<Item = (Uuid, &[(PartitionId, T)])> {
    lookups.chunk_by(|(one, _), (other, _)| one.0 == other.0).map(|lookups| (lookups[0].0.0, lookups))
}
