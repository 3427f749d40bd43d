//! A broker with its log directories and configs.

use askama::Template;
use milena_client::admin::{BrokerDescription, LogDir};
use milena_http::{Response, StatusCode};
use milena_operations::cluster_state::with_fenced;
use milena_operations::throttle;

use super::configs::{self, ConfigRow};
use crate::cluster::optional;
use crate::context::{Context, Pager, redirect};
use crate::error::{PageError, Result, single};
use crate::figures::Figure;

#[derive(Template)]
#[template(path = "broker.html")]
struct BrokerPage<'a> {
    cx: &'a Context,
    broker: &'a BrokerDescription,
    dirs: Result<Vec<LogDir>>,
    configs: Result<(&'a [ConfigRow], Pager), &'a PageError>,
}

impl BrokerPage<'_> {
    fn is_full(&self, dir: &LogDir) -> bool {
        self.cx.status().reports.space(self.broker.id, &dir.path).is_some_and(|space| space.is_full)
    }

    fn forecast(&self, dir: &LogDir) -> Option<String> {
        self.cx.status().reports.space(self.broker.id, &dir.path)?.forecast()
    }
}

/// The bytes of a directory's replicas, unless it is offline.
fn log_bytes(dir: &LogDir) -> Option<i64> {
    dir.error.is_none().then(|| dir.replicas.iter().map(|(_, replica)| replica.size).sum())
}

pub(crate) async fn show(cx: &Context) -> Result<Response> {
    let broker = named_broker(cx).await?;
    let (configs, dirs) = if broker.fenced || !cx.status().responds(&broker.id) {
        let error = PageError::new(StatusCode::BAD_GATEWAY, "Unknown while the broker is unavailable.");
        (Err(error.clone()), Err(error))
    } else {
        (configs::rows(cx, throttle::broker(broker.id)).await, log_dirs(cx, broker.id).await)
    };
    let page = BrokerPage { cx, broker: &broker, dirs, configs: configs.as_ref().map(|rows| cx.paginate(rows)) };
    let title = format!("Broker {}", broker.id);
    if cx.params.has("edit") { cx.page(&title, &page) } else { cx.live_page(&title, &page) }
}

pub(crate) async fn alter(cx: &Context) -> Result<Response> {
    let id = named_broker(cx).await?.id;
    configs::change(cx, throttle::broker(id)).await?;
    redirect("/broker", &[("id", &id.to_string()), ("done", "Saved")])
}

async fn named_broker(cx: &Context) -> Result<BrokerDescription> {
    let id: i32 = cx.params.required_number("id")?;
    let found = with_fenced(cx.admin()).await?.brokers.into_iter().find(|broker| broker.id == id);
    found.ok_or_else(|| PageError::not_found(format!("The cluster has no broker {id}.")))
}

async fn log_dirs(cx: &Context, id: i32) -> Result<Vec<LogDir>> {
    if cx.status().reports.stalled().contains(&id) {
        return Err(PageError::new(StatusCode::BAD_GATEWAY, "Unknown while a disk of the broker hangs."));
    }
    single(optional(cx.admin().describe_log_dirs(&[id])).await?)
}
