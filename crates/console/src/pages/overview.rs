//! The overview of the cluster, and the findings of `milena doctor`.

mod charts;
mod traffic;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Instant;

use askama::Template;
use milena_client::Partition;
use milena_client::admin::{BrokerDescription, QuorumDescription};
use milena_http::Response;
use milena_operations::clients;
use milena_operations::cluster_state::{is_caught_up, is_denied, with_fenced};
use milena_operations::doctor::{Finding, Level};
use milena_operations::groups::{max_behind_ms, total_lag};
use milena_operations::is_internal;

use self::charts::{Charts, Readings, SPANS};
use super::topics::{TopicRow, topic_rows};
use crate::cluster::topic_sum;
use crate::context::Context;
use crate::error::{PageError, Result};
use crate::figures::Figure;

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
    behind_ms: Option<i64>,
    failing_clients: usize,
    bytes: Option<i64>,
    charts: Charts,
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
    let round_trip = started.elapsed();
    let mut public: Vec<_> =
        topics.iter().filter(|topic| !is_internal(&topic.name, topic.is_internal)).cloned().collect();
    let (ends, _) = &*view.all_ends().await?;
    let (sizes, groups, failing_clients) = tokio::join!(view.sizes(), view.groups(), failing_clients(cx));
    let bytes = sizes.values().copied().reduce(i64::saturating_add);
    let charts = Box::pin(charts::read(cx, &cluster.brokers, Readings { stored_bytes: bytes, round_trip })).await?;
    public.sort_by_cached_key(|topic| Reverse(topic_sum(ends, topic)));
    let partitions: Vec<&Partition> = topics.iter().flat_map(|topic| &topic.partitions).collect();
    let lags = groups.iter().flat_map(|groups| groups.iter()).flat_map(|it| &it.partitions);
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
        lag: total_lag(lags.clone()),
        behind_ms: max_behind_ms(lags),
        failing_clients,
        bytes,
        charts,
        has_traffic: !cx.status().reports.traffic.is_empty(),
        acls_may_hide: public.is_empty() && cx.cluster().acls_may_hide().await,
        rows: topic_rows(cx, &public[..public.len().min(TOP_TOPICS)]).await,
    };
    cx.live_page("Overview", &page)
}

/// Those that are still trying. The page Clients also has the jobs that have given up.
async fn failing_clients(cx: &Context) -> usize {
    let Ok(report) = cx.cluster().clients(None).await else { return 0 };
    clients::count(report.rows.iter().filter(|(_, usage)| usage.is_failing() && usage.is_active()))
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
