//! The lag of groups in seconds. It is requested after the high watermarks, so that it delays none of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use milena_metrics::Exposition;
use milena_peers::topic_client::TopicClient;
use milena_replica::replicas::Replicas;
use milena_types::{BrokerId, Offset};
use tokio::time::timeout;

use super::{Committed, Ends, LEADER_TIMEOUT};
use crate::ages::{Ages, MAX_POSITIONS};

/// Limit on the lagging partitions of one scrape.
const MAX_LOOKUPS: usize = 50_000;

/// The ways to a partition's leader: another broker, or this one.
type Leaders<'l> = (&'l TopicClient, &'l Replicas, &'l Arc<Ages>);

/// The lagging partitions of one leader.
#[derive(Default)]
struct Lookups<'c> {
    positions: Vec<(&'c str, i32, Offset)>,
    /// For each, the index of its group and topic.
    owners: Vec<usize>,
}

/// What is known of one group in one topic.
#[derive(Clone, Copy, Default)]
struct Behind {
    max_ms: i64,
    /// The partitions whose age is unknown.
    unknown: usize,
}

pub(super) async fn collect(committed: &[Committed], ends: &Ends, leaders: Leaders<'_>, out: &mut Exposition) {
    let image = leaders.0.metadata().image().clone();
    let mut behind = vec![Behind::default(); committed.len()];
    let mut by_leader = BTreeMap::<BrokerId, Lookups<'_>>::new();
    let mut budget = MAX_LOOKUPS;
    let empty = ends
        .iter()
        .map(|(name, ends)| (&**name, ends.values().filter(|end| **end == 0).count()))
        .collect::<BTreeMap<_, _>>();
    for (owner, Committed { topic: name, offsets, .. }) in committed.iter().enumerate() {
        let ends = ends.get(name.as_str());
        let topic = image.topics().get(name);

        // Every partition that may have records is unknown until it has an age.
        let known = &mut behind[owner];
        known.unknown = topic
            .map_or(1, |topic| topic.partitions.len().saturating_sub(empty.get(name.as_str()).copied().unwrap_or(0)));
        for &(index, offset) in offsets.iter().filter(|(_, offset)| *offset >= 0) {
            let Some(&end) = ends.and_then(|ends| ends.get(&index)) else { continue };
            let leader = topic.and_then(|topic| topic.partition(index)?.leader);
            if offset == end && end > 0 {
                known.unknown = known.unknown.saturating_sub(1);
            } else if offset > end && end == 0 {
                known.unknown += 1;
            } else if let Some(leader) = leader.filter(|_| offset < end && budget > 0) {
                budget -= 1;
                let lookups = by_leader.entry(leader).or_default();
                lookups.positions.push((name, index, Offset(offset)));
                lookups.owners.push(owner);
            }
        }
    }

    let requests = by_leader.iter().flat_map(|(leader, Lookups { positions, owners })| {
        let parts = positions.chunks(MAX_POSITIONS).zip(owners.chunks(MAX_POSITIONS));
        parts.map(async |(positions, owners)| owners.iter().zip(request(leaders, *leader, positions).await))
    });
    for (owner, age) in join_all(requests).await.into_iter().flatten() {
        if let Some(age) = age {
            let known = &mut behind[*owner];
            known.max_ms = known.max_ms.max(age);
            known.unknown = known.unknown.saturating_sub(1);
        }
    }

    let incomplete = behind.iter().filter(|it| it.unknown > 0).count();

    // An unknown partition can only raise the maximum, so just a zero would mislead.
    let known = committed.iter().zip(behind).filter(|(_, it)| it.max_ms > 0 || it.unknown == 0);
    for (Committed { labels, .. }, Behind { max_ms, .. }) in known {
        out.gauge("milena_consumergroup_lag_seconds", "Age of the oldest unread record in a topic.")
            .sample(labels, max_ms as f64 / 1000.0);
    }
    let help = "Pairs of a group and a topic with a partition whose age is unknown.";
    out.gauge("milena_consumergroup_lag_seconds_incomplete", help).value(incomplete);
}

async fn request(
    (client, replicas, ages): Leaders<'_>,
    leader: BrokerId,
    positions: &[(&str, i32, Offset)],
) -> Vec<Option<i64>> {
    if leader != client.metadata().node.id {
        return timeout(LEADER_TIMEOUT, client.ages(leader, positions))
            .await
            .ok()
            .and_then(Result::ok)
            .unwrap_or_default();
    }

    let topics = Arc::clone(&replicas.topics());
    let partition = |topic, index| topics.by_name(topic)?.partition(index).cloned();
    ages.look_up(positions.iter().map(|&(topic, index, offset)| (partition(topic, index), offset)).collect()).await
}
