//! The overview of the cluster, and the findings of `milena doctor`.

mod traffic;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Instant;

use askama::Template;
use milena_client::admin::{BrokerDescription, QuorumDescription};
use milena_client::{Partition, Target};
use milena_http::Response;
use milena_operations::cluster_state::{is_caught_up, is_denied, may_describe_cluster, with_fenced};
use milena_operations::doctor::{Finding, Level};
use milena_operations::groups::total_lag;
use milena_operations::is_internal;

use super::topics::{TopicRow, topic_rows};
use crate::chart::Chart;
use crate::cluster::topic_sum;
use crate::context::Context;
use crate::error::{PageError, Result};
use crate::figures::{Figure, Unit};
use crate::history::{Points, Sample};
use crate::options::{Latency, LocalNode};

const TOP_TOPICS: usize = 5;

#[derive(Template)]
#[template(path = "overview.html")]
struct OverviewPage<'a> {
    cx: &'a Context,
    id: String,
    brokers: Vec<BrokerRow>,
    quorum: Result<QuorumDescription>,
    topics: usize,
    partitions: usize,
    offline: usize,
    under_replicated: usize,
    /// Whether all ISRs can be believed.
    is_confirmed: bool,
    condition: Option<String>,
    groups: Option<i64>,
    lag: Option<i64>,
    bytes: Option<i64>,
    charts: Vec<Chart>,
    has_traffic: bool,
    rows: Vec<TopicRow>,
    acls_may_hide: bool,
}

struct BrokerRow {
    broker: BrokerDescription,
    leaders: usize,
    replicas: usize,
    rates: [Option<i64>; 2],
}

pub(crate) async fn show(cx: &Context) -> Result<Response> {
    let view = cx.cluster();
    let topics = view.topics().await?;
    let started = Instant::now();
    let cluster = with_fenced(cx.admin()).await?;
    let round_trip = started.elapsed().as_secs_f64() * 1000.0;
    let mut public: Vec<_> =
        topics.iter().filter(|topic| !is_internal(&topic.name, topic.is_internal)).cloned().collect();
    let (ends, read_at) = &*view.all_ends().await?;
    let records = Sample::Counter { total: ends.values().map(|end| *end as f64).sum(), parts: ends.len() };
    let records = [("produced", cx.session.history.lock().record("records".to_owned(), records, *read_at))];
    let mut charts = vec![Chart::new("Records per second", "cluster", Unit::Count, &records)];
    let (sizes, groups, node) = tokio::join!(view.sizes(), view.groups(), visible_node(cx));
    let bytes = sizes.values().copied().reduce(i64::saturating_add);
    let log_size = || Chart::new("Log size", "cluster", Unit::Bytes, &gauge(cx, "stored", bytes.map(|it| it as f64)));
    charts.push(traffic::chart(cx, cluster.brokers.len()).unwrap_or_else(log_size));
    charts.push(latency_chart(cx, node, round_trip));
    public.sort_by_cached_key(|topic| Reverse(topic_sum(ends, topic)));
    let partitions: Vec<&Partition> = topics.iter().flat_map(|topic| &topic.partitions).collect();
    let page = OverviewPage {
        cx,
        id: cluster.id,
        brokers: broker_rows(cx, cluster.brokers, &partitions),
        quorum: match &cx.status().quorum {
            quorum if is_denied(quorum) => {
                Err(PageError::forbidden("This needs the Describe permission on the cluster."))
            }
            quorum => quorum.clone().map_err(Into::into),
        },
        topics: public.len(),
        partitions: partitions.len(),
        offline: partitions.iter().filter(|it| it.leader.is_none()).count(),
        under_replicated: partitions.iter().filter(|it| it.isr.len() < it.replicas.len()).count(),
        is_confirmed: partitions.iter().all(|it| cx.status().confirms(it)),
        condition: cx.status().worst(None),
        groups: groups.as_ref().ok().and_then(|groups| groups.len().figure()),
        lag: total_lag(groups.unwrap_or_default().iter().flat_map(|it| &it.partitions)),
        bytes,
        charts,
        has_traffic: !cx.status().reports.traffic.is_empty(),
        acls_may_hide: public.is_empty() && cx.cluster().acls_may_hide().await,
        rows: topic_rows(cx, &public[..public.len().min(TOP_TOPICS)]).await,
    };
    cx.live_page("Overview", &page)
}

fn broker_rows(cx: &Context, brokers: Vec<BrokerDescription>, partitions: &[&Partition]) -> Vec<BrokerRow> {
    let mut counts = BTreeMap::<i32, (usize, usize)>::new();
    for partition in partitions {
        for id in &partition.replicas {
            let (leaders, replicas) = counts.entry(*id).or_default();
            *leaders += usize::from(partition.leader == Some(*id));
            *replicas += 1;
        }
    }
    let row = |broker: BrokerDescription| {
        let (leaders, replicas) = counts.get(&broker.id).copied().unwrap_or_default();
        BrokerRow { rates: traffic::of_broker(cx, broker.id), broker, leaders, replicas }
    };
    brokers.into_iter().map(row).collect()
}

/// The local node, if the user has Describe on the cluster.
async fn visible_node(cx: &Context) -> Option<&dyn LocalNode> {
    let node = cx.options.node.as_deref()?;
    may_describe_cluster(&cx.cluster().part(), Target::Any).await.ok()?.then_some(node)
}

fn latency_chart(cx: &Context, node: Option<&dyn LocalNode>, round_trip: f64) -> Chart {
    let Some(node) = node else {
        return Chart::new(
            "Latency",
            "from the console",
            Unit::Milliseconds,
            &gauge(cx, "round trip", Some(round_trip)),
        );
    };
    let mean = |name: &'static str, it: Latency| {
        let sample = Sample::Mean { sum: it.total.as_secs_f64() * 1000.0, count: it.requests };
        (name, cx.record(&["node", name], Some(sample)))
    };
    let [produce, fetch] = node.latencies();
    let series = [mean("produce", produce), mean("fetch", fetch)];
    Chart::new("Mean latency", &format!("broker {}", node.id()), Unit::Milliseconds, &series)
}

fn gauge(cx: &Context, name: &'static str, value: Option<f64>) -> [(&'static str, Points); 1] {
    [(name, cx.record(&[name], value.map(Sample::Gauge)))]
}

#[derive(Template)]
#[template(path = "doctor.html")]
struct DoctorPage<'a> {
    cx: &'a Context,
    /// The most severe first.
    problems: Vec<&'a Finding>,
    passed: Vec<&'a Finding>,
}

pub(crate) async fn doctor(cx: &Context) -> Result<Response> {
    let findings = cx.cluster().findings().await?;
    let of = |level| findings.all.iter().filter(move |finding| finding.level == level);
    let problems = [Level::Error, Level::Warning, Level::Note].into_iter().flat_map(of).collect();
    cx.page("Doctor", &DoctorPage { cx, problems, passed: of(Level::Ok).collect() })
}
