//! Who writes and reads, in all topics or in one.

use std::sync::Arc;

use askama::Template;
use milena_client::Topic;
use milena_http::Response;
use milena_operations::clients::{self, Client, Report, Usage};

use crate::context::{Context, Pager};
use crate::error::Result;
use crate::figures::Figure;

#[derive(Template)]
#[template(path = "clients.html")]
struct ClientsPage<'a> {
    cx: &'a Context,
    topic: Option<Arc<Topic>>,
    report: &'a Report,
    rows: &'a [&'a (Client, Usage)],
    count: usize,
    pager: Pager,
}

/// How a producer writes, the version of a consumer's requests, or the listener of a failed login.
fn details(client: &Client, usage: &Usage) -> String {
    if client.is_login() {
        return format!("on {}", usage.listener);
    }

    let mut parts = Vec::from_iter(usage.codec.map(|codec| format!("compression {}", codec.name())));
    parts.extend(usage.is_idempotent.then(|| "idempotent".to_owned()));
    parts.extend(usage.is_transactional.then(|| "transactional".to_owned()));
    parts.push(format!("API version {} on {}", usage.api_version, usage.listener));
    parts.join(", ")
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let topic = cx.tab_topic().await?;
    let report = cx.cluster().clients(topic.as_ref().map(|topic| &*topic.name)).await?;

    let matches = cx.search();
    let mut rows = Vec::from_iter(report.rows.iter().filter(|(client, usage)| {
        let mut texts =
            [&client.user, &client.client_id, &client.host].into_iter().chain(&client.software).chain(&client.topic);
        (usage.is_failing() || !cx.params.has("failing")) && texts.any(|text| matches(text))
    }));
    // Finished jobs come last. The order does not change with the traffic, so that rows stay under the pointer.
    rows.sort_by_cached_key(|(_, usage)| (!usage.is_failing(), !usage.is_active()));

    let count = clients::count(rows.iter().copied());
    let (rows, pager) = cx.paginate(&rows);
    cx.live_page(
        topic.as_ref().map_or("Clients", |it| &it.name),
        &ClientsPage { cx, topic: topic.clone(), report: &report, rows, count, pager },
    )
}
