//! The progress of partition reassignments.

use askama::Template;
use futures_util::future::join_all;
use milena_client::TopicPartition;
use milena_client::admin::{LogDir, Reassignment};
use milena_http::Response;

use crate::cluster::optional;
use crate::context::{Context, Pager};
use crate::error::{Result, single};
use crate::figures::Figure;
use crate::history::{Sample, mean};

#[derive(Template)]
#[template(path = "reassignments.html")]
struct ReassignmentsPage<'a> {
    cx: &'a Context,
    rows: Vec<MoveRow<'a>>,
    pager: Pager,
}

struct MoveRow<'a> {
    moving: &'a Reassignment,
    /// The bytes that the new replicas have, and the bytes that they need.
    copied: i64,
    total: i64,
    /// Bytes per second, once the page has two samples.
    rate: Option<i64>,
    /// Unknown while the copy gains nothing on the producers.
    left_ms: Option<i64>,
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let all = cx.cluster().part().list_reassignments().await?;
    let (moves, pager) = cx.paginate(&all);
    let cluster = cx.client().cluster().await?;
    let brokers = cluster.brokers().map(|it| it.id).filter(|id| moves.iter().any(|it| it.replicas.contains(id)));
    let describe =
        async |id| (id, optional(cx.admin().describe_log_dirs(&[id])).await.and_then(single).unwrap_or_default());
    let dirs = join_all(brokers.filter(|id| cx.status().responds(id)).map(describe)).await;
    let rows = moves.iter().map(|moving| progress(cx, moving, &dirs)).collect();
    cx.live_page("Reassignments", &ReassignmentsPage { cx, rows, pager })
}

fn progress<'a>(cx: &Context, moving: &'a Reassignment, dirs: &[(i32, Vec<LogDir>)]) -> MoveRow<'a> {
    let partition = TopicPartition::new(&*moving.topic, moving.partition);
    let size_in =
        |dir: &LogDir| Some(dir.replicas[dir.replicas.binary_search_by(|(it, _)| it.cmp(&partition)).ok()?].1.size);
    let size = |broker: &i32| dirs.iter().find(|(id, _)| id == broker)?.1.iter().filter_map(size_in).max();
    let full = moving.replicas.iter().filter_map(size).max().unwrap_or(0);
    let copied = moving.adding.iter().filter_map(size).sum();
    let total = full * moving.adding.len() as i64;

    let name = partition.to_string();
    let [copying, growing] = [("copied", copied), ("to copy", total)].map(|(series, bytes)| {
        cx.record(&[series, &name], Some(Sample::Counter { total: bytes as f64, parts: moving.adding.len() }))
    });
    let gain = mean(&copying) - mean(&growing);
    let left_ms = (gain > 0.0).then(|| ((total - copied).max(0) as f64 / gain * 1000.0) as i64);
    MoveRow { moving, copied, total, rate: (!copying.is_empty()).then(|| mean(&copying) as i64), left_ms }
}
