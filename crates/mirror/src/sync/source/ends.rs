//! The end offsets of the source's partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use milena_client::{Error, Target};
use milena_peers::controller_channel::check;
use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};

use super::{Cluster, Source};
use crate::sync::view::{ByTopic, View};

const LATEST: i64 = -1;
const READ_COMMITTED: i8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::sync) struct End {
    /// The high watermark.
    pub offset: i64,
    pub is_in_transaction: bool,
}

/// By partition, for those of either cluster.
pub(in crate::sync) type Ends = Vec<Result<End, ErrorCode>>;

impl Source<'_> {
    /// Has an entry for each topic of the view.
    pub(in crate::sync) async fn ends(&self, cluster: &Cluster, view: &View) -> ByTopic<Ends> {
        let mut requests = BTreeMap::<i32, Vec<ListOffsetsTopic<'_>>>::new();
        let all = view.iter().map(|(name, local)| {
            let leaders = cluster.original(local).map_or(&[][..], |topic| &topic.leaders);
            for (partition_index, &(leader, epoch)) in
                (0..).zip(leaders).filter(|(_, (leader, _))| cluster.brokers.contains(leader))
            {
                let current_leader_epoch = if cluster.has_reliable_epochs { epoch } else { -1 };
                let partition = ListOffsetsPartition { partition_index, current_leader_epoch, timestamp: LATEST };
                let topics = requests.entry(leader).or_default();
                match topics.last_mut().filter(|last| *last.name == **name) {
                    Some(last) => last.partitions.push(partition),
                    None => topics.push(ListOffsetsTopic { name: (&**name).into(), partitions: vec![partition] }),
                }
            }
            let mut ends = vec![Err(ErrorCode::LEADER_NOT_AVAILABLE); leaders.len()];
            ends.resize(leaders.len().max(local.leaders.len()), Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
            (Arc::clone(name), ends)
        });
        let mut all: ByTopic<Ends> = all.collect();
        let replies = requests.into_iter().map(async |(leader, topics)| {
            let mut request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
            let high = self.call(Target::Broker(leader), &request).reply().await?;
            request.isolation_level = READ_COMMITTED;
            Ok::<_, Error>([high, self.call(Target::Broker(leader), &request).reply().await?])
        });
        for replies in join_all(replies).await.into_iter().flatten() {
            for (reply, is_stable) in replies.iter().zip([false, true]) {
                for topic in reply.decode().iter().flat_map(|response| &response.topics) {
                    let Some(ends) = all.get_mut(&*topic.name) else { continue };
                    for it in &topic.partitions {
                        let Some(end) = ends.get_mut(it.partition_index as usize) else { continue };
                        *end = check(it.error_code).and_then(|()| with_offset(*end, it.offset, is_stable));
                    }
                }
            }
        }
        all
    }
}

/// A transaction counts as open until the last stable offset shows otherwise.
fn with_offset(end: Result<End, ErrorCode>, offset: i64, is_stable: bool) -> Result<End, ErrorCode> {
    match offset {
        ..0 => Err(ErrorCode::OFFSET_NOT_AVAILABLE),
        _ if is_stable => end.map(|end| End { is_in_transaction: offset < end.offset, ..end }),
        _ => Ok(End { offset, is_in_transaction: true }),
    }
}
