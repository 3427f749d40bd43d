//! The list of topics, a topic's partitions, and creating and deleting topics.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use futures_util::future::OptionFuture;
use milena_client::admin::{NewTopic, OffsetSpec};
use milena_client::{Partition, Topic, TopicPartition};
use milena_http::Response;
use milena_operations::configs::Cleanup;
use milena_operations::groups::total_lag;
use milena_operations::last_writes::LastWrite;
use milena_operations::policies;
use milena_operations::relay::{Reports, Traffic};
use milena_operations::time::{self, now_ms};
use milena_operations::units;
use milena_operations::{enumerate, is_internal};

use crate::chart::Line;
use crate::cluster::{GroupOffsets, PerPartition, optional, topic_sum};
use crate::context::{Context, Pager, redirect};
use crate::error::{PageError, Result, single};
use crate::figures::{Figure, UNKNOWN};
use crate::history::{Sample, mean};
use crate::internal_topics;
use crate::params::trim;
use crate::status::Status;

pub(super) const METADATA_RETRY: Duration = Duration::from_millis(50);
const STALE_MS: i64 = 24 * 3_600_000;

#[derive(Template)]
#[template(path = "topics.html")]
struct TopicsPage<'a> {
    cx: &'a Context,
    rows: Vec<TopicRow>,
    pager: Pager,
    acls_may_hide: bool,
}

pub(super) struct TopicRow {
    pub(super) topic: Arc<Topic>,
    /// The number of offsets, which includes transaction markers and the gaps of compaction.
    pub(super) records: Option<i64>,
    pub(super) bytes: Option<i64>,
    pub(super) problem: Option<String>,
    pub(super) rate: Line,
    last_write: LastWrite,
    /// Whether its offsets have ever advanced.
    was_written: bool,
    /// `None` if the user may not read its configs.
    pub(super) cleanup: Option<Cleanup>,
    /// The state of a topic that is or was mirrored.
    pub(super) mirror: Option<&'static str>,
    /// Ids and lags.
    pub(super) groups: Vec<(String, Option<i64>)>,
}

impl TopicRow {
    pub(super) fn replicas(&self) -> usize {
        self.topic.partitions.first().map_or(0, |partition| partition.replicas.len())
    }

    /// The time can be a minute old, so a recent one is not given in seconds.
    pub(super) fn last_write(&self) -> String {
        match self.last_write {
            LastWrite::At(ms) if (now_ms() - ms).abs() < 120_000 => "just now".to_owned(),
            LastWrite::At(ms) => time::relative(ms),
            LastWrite::Empty if !self.was_written => "never".to_owned(),
            LastWrite::Empty if self.records == Some(0) => "all deleted".to_owned(),
            LastWrite::Empty | LastWrite::Unknown => UNKNOWN.to_owned(),
        }
    }

    /// Whether it was in use, but not for a day.
    pub(super) fn is_stale(&self) -> bool {
        match self.last_write {
            LastWrite::At(ms) => now_ms() - ms > STALE_MS,
            LastWrite::Empty => self.was_written && self.records == Some(0),
            LastWrite::Unknown => false,
        }
    }

    /// The cleanup policy, and the retention.
    pub(super) fn retention(&self) -> [String; 2] {
        let Some(cleanup) = &self.cleanup else { return [UNKNOWN.to_owned(), String::new()] };
        let policy =
            [(cleanup.compacts, "compact"), (cleanup.deletes, "delete")].into_iter().filter(|(is_set, _)| *is_set);
        let limits =
            [cleanup.retention_ms.map(|ms| ms.duration()), cleanup.retention_bytes.map(|bytes| bytes.human_size())];

        let limits = enumerate(limits.into_iter().flatten());
        let limits = if limits.is_empty() && !cleanup.compacts { "forever".to_owned() } else { limits };
        [enumerate(policy.map(|(_, name)| name)), limits]
    }
}

fn problem(status: &Status, topic: &Topic) -> Option<String> {
    if topic.partitions.iter().any(|it| !status.is_online(it)) {
        return Some("offline".to_owned());
    }
    if topic.partitions.iter().any(|it| !status.confirms(it)) {
        return Some("unknown".to_owned());
    }
    let is_under_replicated = topic.partitions.iter().any(|it| it.isr.len() < it.replicas.len());
    status.worst(Some(&topic.name)).or_else(|| is_under_replicated.then(|| "under-replicated".to_owned()))
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let view = cx.cluster();
    // Only this order needs the sizes of the topics on other pages.
    let sizes = OptionFuture::from(cx.params.is("sort", "size").then(|| view.sizes()));
    let (all, sizes, groups) = tokio::join!(view.topics(), sizes, view.groups());
    let (matches, internal, groups) = (cx.search(), cx.params.has("internal"), groups.unwrap_or_default());
    let mut topics: Vec<_> = all?
        .iter()
        .filter(|it| (internal || !is_internal(&it.name, it.is_internal)) && matches(&it.name))
        .cloned()
        .collect();
    if let Some(sizes) = &sizes {
        topics = largest_first(topics, sizes);
    } else if cx.params.is("sort", "lag") {
        let consumers = consumers(&groups);
        topics.sort_by_cached_key(|topic| Reverse(consumers.get(&*topic.name).and_then(|groups| groups[0].1)));
    } else if cx.params.is("sort", "last write") {
        let mut by_time = Vec::from_iter(view.last_writes(&topics).await.into_iter().zip(topics));
        by_time.sort_by_key(|(last_write, _)| *last_write);
        topics = by_time.into_iter().map(|(_, topic)| topic).collect();
    } else if cx.params.has("sort") {
        topics.sort_by_key(|topic| Reverse(topic.partitions.len()));
    }
    let (topics, pager) = cx.paginate(&topics);
    let sizes = match sizes {
        Some(all) => all,
        None => Arc::new(view.sizes_of(topics).await),
    };
    let acls_may_hide = topics.is_empty() && cx.cluster().acls_may_hide().await;
    cx.live_page("Topics", &TopicsPage { cx, rows: rows_with_sizes(cx, topics, &sizes).await, pager, acls_may_hide })
}

/// `topics` must be sorted by name, as the sizes are, so that one pass over both finds the sums.
fn largest_first(topics: Vec<Arc<Topic>>, sizes: &PerPartition) -> Vec<Arc<Topic>> {
    let mut sizes = sizes.iter().peekable();
    let mut sums = Vec::with_capacity(topics.len());
    for topic in topics {
        let passed = std::iter::from_fn(|| sizes.next_if(|(at, _)| at.topic <= topic.name));
        let own = passed.filter(|(at, _)| at.topic == topic.name).map(|(_, bytes)| *bytes);
        sums.push((own.fold(0, i64::saturating_add), topic));
    }
    sums.sort_by_key(|(bytes, _)| Reverse(*bytes));
    sums.into_iter().map(|(_, topic)| topic).collect()
}

/// The ids and lags of the groups that consume each topic, the largest lag first.
fn consumers(groups: &[GroupOffsets]) -> BTreeMap<&str, Vec<(String, Option<i64>)>> {
    let mut topics = BTreeMap::<&str, Vec<_>>::new();
    for group in groups {
        for partitions in group.partitions.chunk_by(|one, other| one.partition.topic == other.partition.topic) {
            let consumer = (group.listing.id.clone(), total_lag(partitions));
            topics.entry(&partitions[0].partition.topic).or_default().push(consumer);
        }
    }
    topics.values_mut().for_each(|groups| groups.sort_by_key(|(_, lag)| Reverse(*lag)));
    topics
}

pub(super) async fn topic_rows(cx: &Context, topics: &[Arc<Topic>]) -> Vec<TopicRow> {
    rows_with_sizes(cx, topics, &*cx.cluster().sizes().await).await
}

async fn rows_with_sizes(cx: &Context, topics: &[Arc<Topic>], sizes: &PerPartition) -> Vec<TopicRow> {
    let view = cx.cluster();
    let groups = view.groups().await.unwrap_or_default();
    let names = Vec::from_iter(topics.iter().map(|topic| topic.name.to_string()));
    let (starts, ends, mut cleanups, mirrors) = tokio::join!(
        view.offsets(topics, OffsetSpec::Earliest),
        view.offsets(topics, OffsetSpec::Latest),
        view.cleanups(&names),
        view.mirror_states()
    );
    // A search would delay the requests behind it, so it comes last.
    let last_writes = view.last_writes(topics).await;
    let mut consumers = consumers(&groups);
    let row = |(topic, last_write): (&Arc<Topic>, _)| {
        let end = topic_sum(&ends, topic);
        let sample = end.map(|end| Sample::Counter { total: end as f64, parts: 1 });
        TopicRow {
            topic: Arc::clone(topic),
            records: end.zip(topic_sum(&starts, topic)).map(|(end, start)| end - start),
            bytes: topic_sum(sizes, topic),
            problem: problem(cx.status(), topic),
            rate: Line::spark(&cx.record(&["topic", &topic.name], sample)),
            last_write,
            was_written: end != Some(0),
            cleanup: cleanups.remove(&*topic.name),
            mirror: mirrors.as_ref().and_then(|report| Some(report.topics.get(&*topic.name)?.state.name())),
            groups: consumers.remove(&*topic.name).unwrap_or_default(),
        }
    };
    topics.iter().zip(last_writes).map(row).collect()
}

#[derive(Template)]
#[template(path = "partitions.html")]
struct PartitionsPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    summary: TopicRow,
    traffic: Option<Traffic>,
    relays: Reports,
    /// The name and the rules of each.
    policies: Vec<(String, Vec<String>)>,
    rows: Vec<PartitionRow<'a>>,
    pager: Pager,
}

struct PartitionRow<'a> {
    partition: &'a Partition,
    start: Option<i64>,
    end: Option<i64>,
    bytes: Option<i64>,
    rate: Line,
    /// Whether it gets at least twice the records of the average other partition.
    is_hot: bool,
}

pub(crate) async fn partitions(cx: &Context) -> Result<Response> {
    let view = cx.cluster();
    let topics = [cx.topic().await?];
    let admin = view.part();
    let (relays, policies, mut summary, starts, ends) = tokio::join!(
        Box::pin(Reports::read(&admin, Some(&topics[0].name), false)),
        Box::pin(policies::of_topic(&admin, &topics[0].name)),
        topic_rows(cx, &topics),
        view.offsets(&topics, OffsetSpec::Earliest),
        view.offsets(&topics, OffsetSpec::Latest)
    );
    let sizes = view.sizes().await;
    let [topic] = &topics;
    let total = topic_sum(&ends, topic).map(|end| Sample::Counter { total: end as f64, parts: 1 });
    let total_rate = mean(&cx.record(&["partitions", &topic.name], total));
    let (partitions, pager) = cx.paginate(&topic.partitions);
    let rows = partitions.iter().map(|partition| {
        let key = TopicPartition::new(Arc::clone(&topic.name), partition.index);
        let [start, end, bytes] = [&starts, &ends, &sizes].map(|figures| figures.get(&key).copied());
        let rates =
            cx.record(&["partition", &key.to_string()], end.map(|end| Sample::Counter { total: end as f64, parts: 1 }));
        let is_hot = is_hot(mean(&rates), total_rate, topic.partitions.len());
        PartitionRow { partition, start, end, bytes, rate: Line::spark(&rates), is_hot }
    });
    let policies = policies.all().iter().map(|policy| (policy.name.clone(), policies::rules(policy))).collect();
    let traffic = relays.traffic(&topic.name);
    cx.live_page(
        &topic.name,
        &PartitionsPage {
            cx,
            topic,
            traffic,
            relays,
            policies,
            summary: summary.remove(0),
            rows: rows.collect(),
            pager,
        },
    )
}

/// A few records are never spread evenly.
fn is_hot(own: f64, total: f64, partitions: usize) -> bool {
    partitions > 1 && own >= 1.0 && own >= 2.0 * (total - own) / (partitions - 1) as f64
}

pub(crate) async fn create(cx: &Context) -> Result<Response> {
    let name = cx.params.required("topic")?;
    internal_topics::reject(name)?;
    let partitions = cx.params.number("partitions")?;
    let replication_factor = cx.params.number("replicas")?;
    let mut topic = NewTopic { partitions, replication_factor, ..NewTopic::named(name) };
    for (key, value) in cx.params.assignments("configs")? {
        topic.configs.push((key.to_owned(), units::config_value(key, trim(value)).map_err(PageError::invalid)?));
    }
    single(cx.admin().create_topics(vec![topic], false).await?)?;
    // Brokers learn of the topic after the controller has responded.
    let visible = async {
        loop {
            match cx.client().topic(name, false).await {
                Err(error) if error.is_retriable() => tokio::time::sleep(METADATA_RETRY).await,
                found => return found,
            }
        }
    };
    match optional(visible).await {
        Ok(_) => redirect("/partitions", &[("topic", name), ("done", "Created")]),
        Err(_) => redirect("/topics", &[("done", "Created")]),
    }
}

pub(crate) async fn delete(cx: &Context) -> Result<Response> {
    let name = cx.params.required("topic")?;
    let described = cx.topic().await?;
    if is_internal(&described.name, described.is_internal) {
        return Err(PageError::invalid(
            "An internal topic stores groups, transactions or remote metadata. Use `milena topic delete --internal`.",
        ));
    }
    internal_topics::reject(name)?;
    if !cx.params.is("confirm", name) {
        return Err(PageError::invalid(format!("Type `{name}` to confirm the deletion.")));
    }
    single(cx.admin().delete_topics(&[name.to_owned()]).await?)?;
    redirect("/topics", &[("done", "Deleted")])
}
