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
use milena_operations::groups::total_lag;
use milena_operations::is_internal;
use milena_operations::policies;
use milena_operations::relay::{Reports, Traffic};
use milena_operations::units;
use milena_ordered::SortIndirect;

use crate::chart::Line;
use crate::cluster::{GroupOffsets, PerPartition, optional, topic_sum};
use crate::context::{Context, Pager, redirect};
use crate::error::{PageError, Result, single};
use crate::figures::Figure;
use crate::history::Sample;
use crate::internal_topics;
use crate::params::trim;
use crate::status::Status;

pub(super) const METADATA_RETRY: Duration = Duration::from_millis(50);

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
    /// Ids and lags.
    pub(super) groups: Vec<(String, Option<i64>)>,
}

impl TopicRow {
    pub(super) fn replicas(&self) -> usize {
        self.topic.partitions.first().map_or(0, |partition| partition.replicas.len())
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
    } else if cx.params.has("sort") {
        topics.sort_indirect_by_key(|topic| Reverse(topic.partitions.len()));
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
    sums.sort_indirect_by_key(|(bytes, _)| Reverse(*bytes));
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
    topics.values_mut().for_each(|groups| groups.sort_indirect_by_key(|(_, lag)| Reverse(*lag)));
    topics
}

pub(super) async fn topic_rows(cx: &Context, topics: &[Arc<Topic>]) -> Vec<TopicRow> {
    rows_with_sizes(cx, topics, &*cx.cluster().sizes().await).await
}

async fn rows_with_sizes(cx: &Context, topics: &[Arc<Topic>], sizes: &PerPartition) -> Vec<TopicRow> {
    let view = cx.cluster();
    let groups = view.groups().await.unwrap_or_default();
    let (starts, ends) =
        tokio::join!(view.offsets(topics, OffsetSpec::Earliest), view.offsets(topics, OffsetSpec::Latest));
    let mut consumers = consumers(&groups);
    let row = |topic: &Arc<Topic>| {
        let end = topic_sum(&ends, topic);
        let sample = end.map(|end| Sample::Counter { total: end as f64, parts: 1 });
        TopicRow {
            topic: Arc::clone(topic),
            records: end.zip(topic_sum(&starts, topic)).map(|(end, start)| end - start),
            bytes: topic_sum(sizes, topic),
            problem: problem(cx.status(), topic),
            rate: Line::spark(&cx.record(&["topic", &topic.name], sample)),
            groups: consumers.remove(&*topic.name).unwrap_or_default(),
        }
    };
    topics.iter().map(row).collect()
}

#[derive(Template)]
#[template(path = "partitions.html")]
struct PartitionsPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    summary: TopicRow,
    traffic: Option<Traffic>,
    relays: Reports,
    /// One line for each.
    policies: Vec<String>,
    rows: Vec<PartitionRow<'a>>,
    pager: Pager,
}

struct PartitionRow<'a> {
    partition: &'a Partition,
    start: Option<i64>,
    end: Option<i64>,
    bytes: Option<i64>,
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
    let (partitions, pager) = cx.paginate(&topic.partitions);
    let rows = partitions.iter().map(|partition| {
        let key = TopicPartition::new(Arc::clone(&topic.name), partition.index);
        let [start, end, bytes] = [&starts, &ends, &sizes].map(|figures| figures.get(&key).copied());
        PartitionRow { partition, start, end, bytes }
    });
    let policies = policies.all().iter().map(policies::summary).collect();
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
