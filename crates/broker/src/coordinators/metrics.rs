//! The metrics of groups and transactions. Each broker reports the groups that it coordinates. For their lag, it requests
//! the high watermarks that it does not have from the leaders.

mod seconds;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use milena_coordinator::Page;
use milena_coordinator::group::{Groups, Progress};
use milena_coordinator::share::ShareKey;
use milena_coordinator::transaction::Transactions;
use milena_metrics::{Collector, Exposition, Labels};
use milena_peers::topic_client::{OffsetSpec, PartitionRef, Requester, Route, TopicClient};
use milena_protocol::Uuid;
use milena_replica::metrics::lock_deadline;
use milena_replica::replicas::Replicas;
use milena_types::BrokerId;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Coordinators, Shared};
use crate::ages::Ages;

/// Limit on the label bytes of the reported groups and offsets, because clients choose how many there are.
const MAX_LABEL_BYTES: usize = 16 << 20;
/// The size of a partition's label, for that limit.
const PARTITION_LABEL_BYTES: usize = 16;
/// How long a scrape waits for the leaders. It is well below Prometheus's default timeout of 10 s.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Limit on the share partitions that are looked up at a time.
const MAX_IN_FLIGHT: usize = 500;

/// The states that are reported even if no group has them.
const STATES: [(&str, &[&str]); 4] = [
    ("classic", &["Empty", "PreparingRebalance", "CompletingRebalance", "Stable", "Dead"]),
    ("consumer", &["Empty", "Assigning", "Reconciling", "Stable", "Dead"]),
    ("share", &["Empty", "Stable", "Dead"]),
    ("streams", &["Empty", "NotReady", "Assigning", "Reconciling", "Stable", "Dead"]),
];

impl Collector for Coordinators {
    fn collect(&self, out: &mut Exposition) {
        self.collect_groups(out);
        let shards = self.persister.local.inspect(lock_deadline(out), |_, ()| Page::whole([]), |()| {});
        by_state(
            out,
            "kafka_server_share_coordinator_metrics_num_partitions",
            "Led partitions of the share state.",
            shards,
        );
        let mut states = BTreeMap::from([("Ongoing", 0)]);
        let counts = |all: &Transactions, (): &()| Page::whole(all.states());
        let shards = self
            .transactions
            .inspect(lock_deadline(out), counts, |(state, count)| *states.entry(state).or_default() += count);
        by_state(out, "milena_transaction_coordinator_partitions", "Led partitions of the transaction log.", shards);
        by_state(out, "milena_transactional_ids", "Transactional ids that this broker coordinates.", states);
    }
}

fn by_state(out: &mut Exposition, name: &str, help: &str, counts: impl IntoIterator<Item = (&'static str, usize)>) {
    let mut family = out.gauge(name, help);
    counts.into_iter().for_each(|(state, count)| family.sample(&Labels::new("state", state), count));
}

/// The committed offsets of one group in one topic.
struct Committed {
    labels: Labels,
    topic: String,
    /// By partition; negative if there is none.
    offsets: Vec<(i32, i64)>,
    /// The ids of a share group and of the topic. The share coordinators have its offsets.
    share: Option<(Arc<str>, Uuid)>,
}

/// High watermarks by topic and partition.
type Ends = BTreeMap<Arc<str>, BTreeMap<i32, i64>>;

impl Coordinators {
    fn collect_groups(&self, out: &mut Exposition) {
        const PREFIX: &str = "kafka_server_group_coordinator_metrics";
        const LEGACY: &str = "kafka_coordinator_group_groupmetadatamanager";
        let zeros = STATES
            .map(|(protocol, states)| (protocol, states.iter().map(|state| (*state, 0)).collect::<BTreeMap<_, _>>()));
        let mut counts = BTreeMap::<_, BTreeMap<_, usize>>::from(zeros);
        let deadline = lock_deadline(out);
        self.groups.inspect(
            deadline,
            |groups, from: &Arc<str>| groups.summaries(from),
            |group| {
                *counts.entry(group.protocol).or_default().entry(group.state).or_default() += 1;
            },
        );
        let mut offsets = 0;
        let shards = self.groups.inspect(
            deadline,
            |groups, ()| Page::whole([groups.committed_keys()]),
            |count| offsets += count,
        );
        by_state(out, &format!("{PREFIX}_num_partitions"), "Led partitions of the offsets topic.", shards);
        for name in [format!("{PREFIX}_offset_count"), format!("{LEGACY}_numoffsets")] {
            out.gauge(&name, "Committed offsets.").value(offsets);
        }
        out.gauge(&format!("{LEGACY}_numgroups"), "Classic groups.").value(counts["classic"].values().sum::<usize>());
        for (state, count) in &counts["classic"] {
            out.gauge(&format!("{LEGACY}_numgroups{}", state.to_lowercase()), "Classic groups in this state.")
                .value(count);
        }
        for (protocol, states) in counts {
            out.gauge(&format!("{PREFIX}_group_count"), "Groups.")
                .sample(&Labels::new("protocol", protocol), states.values().sum::<usize>());
            by_state(out, &format!("{PREFIX}_{protocol}_group_count"), "Groups of this type.", states);
        }
    }

    /// Writes the members, offsets and lag of each group, under kafka_exporter's names.
    pub(crate) async fn collect_lag(&self, replicas: &Arc<Replicas>, ages: &Arc<Ages>, out: &mut Exposition) {
        let mut committed = self.collect_members(out);
        self.read_share_offsets(&mut committed, lock_deadline(out).into()).await;
        let Shared { env, metadata, .. } = &*self.shared;
        let client = TopicClient::new(env, metadata, "metrics", Route::Direct(Arc::clone(replicas)));
        let ends = high_watermarks(&client, &committed).await;
        for Committed { labels, topic, offsets, .. } in &committed {
            let ends = ends.get(topic.as_str());
            let mut offset_sum = 0_i64;
            let mut lag_sum = None::<i64>;
            let mut is_beyond_end = false;
            for &(index, offset) in offsets.iter().filter(|(_, offset)| *offset >= 0) {
                let labels = labels.with("partition", index);
                out.gauge("kafka_consumergroup_current_offset", "Committed offset.").sample(&labels, offset);
                offset_sum = offset_sum.saturating_add(offset);
                let Some(end) = ends.and_then(|ends| ends.get(&index)) else { continue };
                // A group beyond the end has not caught up: its position is unknown.
                if offset > *end {
                    is_beyond_end = true;
                    continue;
                }
                let lag = end - offset;
                out.gauge("kafka_consumergroup_lag", "High watermark minus committed offset.").sample(&labels, lag);
                lag_sum = Some(lag.saturating_add(lag_sum.unwrap_or(0)));
            }
            out.gauge("kafka_consumergroup_current_offset_sum", "Sum of the committed offsets.")
                .sample(labels, offset_sum);
            if let Some(lag) = lag_sum.filter(|lag| *lag > 0 || !is_beyond_end) {
                out.gauge("kafka_consumergroup_lag_sum", "Lag in the partitions of a topic.").sample(labels, lag);
            }
        }
        seconds::collect(&committed, &ends, (&client, replicas, ages), out).await;
    }

    /// Writes the number of members of each group, and returns the groups' offsets.
    fn collect_members(&self, out: &mut Exposition) -> Vec<Committed> {
        let mut committed = Vec::new();
        let mut budget = MAX_LABEL_BYTES;
        let mut omitted = 0;
        let deadline = lock_deadline(out);
        let image = self.shared.metadata.image().clone();
        let mut members = out.gauge("kafka_consumergroup_members", "Members of a group.");
        // The offsets that have come since the last group. A group can be removed between two pages.
        let mut earlier = Vec::new();
        self.groups.inspect(deadline, Groups::progress, |progress| {
            let (group, count, share_partitions) = match progress {
                Progress::Offsets { id, topic, offsets } => return earlier.push((id, topic, offsets)),
                Progress::Group { id, members, share_partitions } => (id, members, share_partitions),
            };
            let own = earlier.drain(..).filter(|(id, ..)| *id == group);
            let mut topics: Vec<_> = own.map(|(_, topic, offsets)| (topic, offsets, None)).collect();
            for (id, partitions) in share_partitions {
                let offsets = partitions.into_iter().map(|index| (index, -1)).collect();
                topics.extend(image.topics().get_by_id(id).map(|topic| (Arc::clone(&topic.name), offsets, Some(id))));
            }

            let own = Labels::new("consumergroup", &*group);
            let sizes =
                topics.iter().map(|(topic, it, _)| it.len() * (own.size() + topic.len() + PARTITION_LABEL_BYTES));
            let Some(left) = budget.checked_sub(own.size() + sizes.sum::<usize>()) else {
                omitted += 1;
                return;
            };
            budget = left;

            members.sample(&own, count);
            for (topic, offsets, id) in topics {
                let share = id.map(|id| (Arc::clone(&group), id));
                committed.push(Committed {
                    labels: own.with("topic", &*topic),
                    topic: topic.to_string(),
                    offsets,
                    share,
                });
            }
        });
        out.gauge("milena_consumergroups_omitted", "Groups that exceed the size limit of a scrape.").value(omitted);
        committed
    }

    /// A share group's offset is its start offset plus the later records whose delivery is complete. Leaves out the
    /// partitions whose state is not read by the deadline.
    async fn read_share_offsets(&self, committed: &mut Vec<Committed>, deadline: Instant) {
        let mut wanted = Vec::new();
        for Committed { offsets, share, .. } in committed.iter_mut() {
            let Some((group, topic)) = share else { continue };
            let key = |partition| ShareKey { topic: *topic, group: Arc::clone(group), partition };
            wanted.extend(offsets.iter_mut().map(|(index, offset)| (key(*index), offset)));
        }
        // A read takes a local coordinator's lock. If a hung write holds one, the scrape has already waited for it until
        // the deadline.
        for batch in wanted.chunks_mut(MAX_IN_FLIGHT).take_while(|_| Instant::now() < deadline) {
            let summaries = Vec::from_iter(batch.iter().map(|(key, _)| self.persister.summary(key.clone())));
            for ((_, offset), summary) in batch.iter_mut().zip(summaries) {
                if let Ok(Ok(state)) = timeout_at(deadline, summary.get()).await {
                    **offset = state.completed().unwrap_or(-1);
                }
            }
        }
        committed.retain(|it| it.share.is_none() || it.offsets.iter().any(|(_, offset)| *offset >= 0));
    }
}

/// Those of whole topics, because a partition without an offset may have records. It leaves out the partitions whose leader
/// does not respond.
async fn high_watermarks(client: &TopicClient, committed: &[Committed]) -> Ends {
    let image = client.metadata().image().clone();
    let mut ends = Ends::new();
    let mut by_leader = BTreeMap::<BrokerId, Vec<_>>::new();
    for name in committed.iter().map(|it| it.topic.as_str()).collect::<BTreeSet<_>>() {
        let Some(topic) = image.topics().get(name) else { continue };
        for index in (0..).take(topic.partitions.len()) {
            let partition = PartitionRef::of(topic, index, None);
            if let Some(end) = client.local_high_watermark(&partition) {
                ends.entry(partition.topic).or_default().insert(index, end.0);
            } else if let Some(leader) = topic.partition(index).and_then(|it| it.leader) {
                by_leader.entry(leader).or_default().push(partition);
            }
        }
    }
    let responses = by_leader.into_iter().map(async |(leader, partitions)| {
        let request = client.offsets(leader, Requester::Consumer, OffsetSpec::Latest, &partitions);
        let offsets = timeout(LEADER_TIMEOUT, request).await.ok()?;
        let offsets = offsets.inspect_err(|error| tracing::debug!(%leader, %error, "no offsets for the lag metrics"));
        Some(partitions.into_iter().zip(offsets.ok()?))
    });
    for (partition, end) in join_all(responses).await.into_iter().flatten().flatten() {
        ends.entry(partition.topic).or_default().extend(end.map(|end| (partition.index, end.0)));
    }
    ends
}
