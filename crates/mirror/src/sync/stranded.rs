//! Counts the offsets that the source has above the promotion offsets: records that this cluster lacks.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_config::mirror::{State, TOPIC_KEY, TopicMirror};
use milena_protocol::Uuid;
use milena_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use milena_types::LeaderEpoch;

use super::local::Target;
use super::source::{Ends, Source};
use super::view::{ByTopic, LocalTopic, View};

const VERSION: i16 = 4;

#[derive(Default)]
pub(super) struct Counter(ByTopic<Promoted>);

struct Promoted {
    promotion: (Uuid, LeaderEpoch),
    /// By partition. They are kept, because a log forgets them with its old segments.
    offsets: Vec<Option<i64>>,
    /// The last known count.
    stranded: Option<i64>,
    is_mirrored_back: bool,
}

impl Counter {
    pub(super) fn of(&self, topic: &LocalTopic) -> Option<i64> {
        self.0.get(&topic.name).filter(|it| Some(it.promotion) == promotion(topic))?.stranded
    }

    pub(super) async fn count(&mut self, source: &Source<'_>, target: &Target<'_>, view: &View, ends: &ByTopic<Ends>) {
        self.0.retain(|name, it| view.get(name).and_then(promotion) == Some(it.promotion));
        for (name, topic) in view {
            let Some(promotion) = promotion(topic) else { continue };
            let new = || Promoted {
                promotion,
                offsets: vec![None; topic.leaders.len()],
                stranded: None,
                is_mirrored_back: false,
            };
            self.0.entry(Arc::clone(name)).or_insert_with(new);
        }
        self.find_offsets(target, view).await;
        let mut grown = Vec::new();
        for (name, topic) in self.0.iter_mut().filter(|(_, it)| !it.is_mirrored_back) {
            match stranded(&topic.offsets, &ends[name]) {
                Some(0) => topic.stranded = Some(0),
                Some(_) => grown.push(Arc::clone(name)),
                None => {}
            }
        }
        let own_id = &target.context.host.metadata.node.cluster_id;
        for (name, configs) in source.configs(&grown, &[TOPIC_KEY]).await {
            let Some(topic) = self.0.get_mut(&name) else { continue };
            if !configs.as_ref().is_err_and(|error| error.is_retriable()) {
                let mirror = configs.ok().and_then(|configs| TopicMirror::of(&configs));
                topic.is_mirrored_back = is_mirrored_back(mirror, own_id, topic.promotion.1);
                topic.stranded = if topic.is_mirrored_back { Some(0) } else { stranded(&topic.offsets, &ends[&name]) };
            }
        }
    }

    /// Asks the leaders where the epoch before the promotion ends.
    async fn find_offsets(&mut self, target: &Target<'_>, view: &View) {
        let mut requests = BTreeMap::<_, BTreeMap<&str, Vec<_>>>::new();
        for (name, topic) in &mut self.0 {
            let local = &view[name];
            let epoch = LeaderEpoch(topic.promotion.1.0 - 1);
            for ((partition, offset), (leader, current)) in (0..).zip(&mut topic.offsets).zip(&local.leaders) {
                let Some(leader) = leader.filter(|_| offset.is_none()) else { continue };
                if target.is_local(leader) {
                    let hosted = target.context.host.replicas.topics();
                    let replica = hosted.by_id(local.id).and_then(|topic| topic.leader(partition).ok());
                    *offset = replica.and_then(|it| it.end_offset_for_epoch(epoch)).map(|end| end.end_offset.0);
                } else {
                    let requested =
                        OffsetForLeaderPartition { partition, current_leader_epoch: current.0, leader_epoch: epoch.0 };
                    requests.entry(leader).or_default().entry(&local.name).or_default().push(requested);
                }
            }
        }
        for (leader, topics) in requests {
            let topics =
                topics.into_iter().map(|(name, partitions)| OffsetForLeaderTopic { topic: name.into(), partitions });
            let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: topics.collect() };
            let Ok(response) = target.call(leader, &request, VERSION).await else { continue };
            for topic in response.decode().iter().flat_map(|response| &response.topics) {
                for end in topic.partitions.iter().filter(|it| it.error_code == 0 && it.end_offset >= 0) {
                    if let Some(offset) =
                        self.0.get_mut(&*topic.topic).and_then(|it| it.offsets.get_mut(end.partition as usize))
                    {
                        *offset = Some(end.end_offset);
                    }
                }
            }
        }
    }
}

fn promotion(topic: &LocalTopic) -> Option<(Uuid, LeaderEpoch)> {
    Some((topic.id, topic.origin.promotion.filter(|_| topic.state == State::Promoted)?.epoch))
}

/// A partial count is a lower bound, but is never shown as 0.
fn stranded(promotion_offsets: &[Option<i64>], ends: &Ends) -> Option<i64> {
    let mut counts = ends.iter().enumerate().map(|(index, end)| {
        let copied = promotion_offsets.get(index).copied().unwrap_or(Some(0))?;
        // A log that has forgotten the promotion gives its start, which may be above the source's end.
        Some(end.ok()?.offset - copied).filter(|count| *count >= 0)
    });
    let sum = counts.clone().flatten().fold(0, i64::saturating_add);
    (sum > 0 || counts.all(|count| count.is_some())).then_some(sum)
}

/// Whether the source has rejoined this cluster since the promotion, and so grows by the records from here.
fn is_mirrored_back(at_source: Option<TopicMirror>, own_id: &str, promotion: LeaderEpoch) -> bool {
    at_source.and_then(|it| it.origin).is_some_and(|it| it.cluster_id == own_id && it.foreign_epochs.end > promotion)
}

#[cfg(test)]
mod tests {
    use milena_protocol::ErrorCode;

    use super::*;
    use crate::sync::source::End;

    #[test]
    fn the_offsets_above_each_promotion_offset_are_stranded() {
        let cases = [
            (&[Some(5), Some(5)][..], [Some(5), Some(5)], Some(0)),
            (&[Some(5), Some(5)], [Some(8), Some(1)], Some(3)),
            (&[Some(5), Some(5_000)], [Some(5), Some(150)], None),
            (&[Some(5)], [Some(6), Some(2)], Some(3)),
            (&[Some(5), None], [Some(5), Some(9)], None),
            (&[Some(5), Some(5)], [Some(5), None], None),
            (&[Some(5), Some(5)], [Some(7), None], Some(2)),
        ];
        for (promoted, ends, expected) in cases {
            let end = |offset| End { offset, is_in_transaction: false };
            let ends = ends.map(|it| it.map(end).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)).to_vec();
            assert_eq!(stranded(promoted, &ends), expected, "{promoted:?}, {ends:?}");
        }
    }

    #[test]
    fn only_a_later_mirror_of_this_cluster_explains_the_growth() {
        for (origin, expected) in
            [("0..900 cluster=here", true), ("0..400 cluster=here", false), ("0..900 cluster=c", false)]
        {
            let mirror = TopicMirror::parse(&format!("promoted mirror=m foreign={origin}"));
            assert_eq!(is_mirrored_back(Some(mirror), "here", LeaderEpoch(500)), expected, "{origin}");
        }
    }
}
