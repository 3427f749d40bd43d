//! The report on the clients that write and read. It has only the topics that the caller may describe.

use std::cmp::Reverse;
use std::time::Duration;

use milena_api::clients::{Activity, Identity, RETENTION, Usage, cut};
use milena_api::{Call, RequestError};
use milena_net::Outgoing;
use milena_protocol::ApiKey;
use milena_protocol::messages::describe_log_dirs_request::ClientQuery;
use milena_protocol::messages::describe_log_dirs_response::{ClientReport, ClientRow, DescribeLogDirsResponse};
use milena_records::layout::{CODEC_MASK, TRANSACTIONAL_BIT};

use crate::handlers::services::Reporters;

/// Limit on the rows of a response.
const MAX_ROWS: usize = 10_000;

/// `None` selects any value.
pub(super) struct Filter {
    topic: Option<String>,
    user: Option<String>,
    client_id: Option<String>,
    prefers_errors: bool,
}

impl From<&ClientQuery<'_>> for Filter {
    fn from(query: &ClientQuery<'_>) -> Self {
        let [topic, user, client_id] =
            [&query.topic, &query.user, &query.client_id].map(|text| Some(cut(text.as_deref()?).to_owned()));
        Self { topic, user, client_id, prefers_errors: query.prefers_errors }
    }
}

pub(super) fn respond(
    call: &Call<'_>,
    Reporters { history, metadata, storage, .. }: &Reporters,
    filter: &Filter,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    let image = metadata.image().clone();
    let visible_name = |id| match image.topics().get_by_id(id) {
        Some(topic) => call.session.caller.may_describe_topic(&topic.name).then_some(&*topic.name),
        None => id.is_zero().then_some(""),
    };
    let selects = |wanted: &Option<String>, value: &str| wanted.as_ref().is_none_or(|wanted| wanted == value);
    let rows = history.clients().rows(|(it, identity)| {
        selects(&filter.user, &identity.user)
            && selects(&filter.client_id, &identity.client_id)
            && visible_name(it.topic).is_some_and(|name| selects(&filter.topic, name))
    });

    let mut sorted = Vec::from_iter(&rows);
    sorted.sort_by_key(|(_, usage)| {
        let failed_at = usage.last_error.filter(|_| filter.prefers_errors).map(|(_, at)| at);
        Reverse((failed_at, usage.seen_at))
    });

    let now = storage.env().monotonic();
    let listed = sorted
        .iter()
        .take(MAX_ROWS)
        .filter_map(|((it, identity), usage)| Some(row(identity, visible_name(it.topic)?, it.activity, usage, now)));
    let report = ClientReport {
        watched_ms: history.uptime().min(RETENTION).as_millis() as i64,
        dropped_rows: history.clients().dropped_rows().cast_signed(),
        omitted_rows: sorted.len().saturating_sub(MAX_ROWS) as i64,
        rows: listed.collect(),
    };
    call.respond(out, &DescribeLogDirsResponse { clients: Some(report), ..Default::default() })
}

fn row<'r>(identity: &'r Identity, topic: &'r str, activity: Activity, usage: &Usage, now: Duration) -> ClientRow<'r> {
    let (api, acks) = match activity {
        Activity::WritesAcksAll => (ApiKey::PRODUCE, -1),
        Activity::WritesAcks0 => (ApiKey::PRODUCE, 0),
        Activity::WritesAcks1 => (ApiKey::PRODUCE, 1),
        Activity::Reads => (ApiKey::FETCH, 0),
        Activity::ReadsShared => (ApiKey::SHARE_FETCH, 0),
        Activity::LogsIn => (ApiKey::SASL_AUTHENTICATE, 0),
    };
    let attributes = usage.batch_kind.map(|kind| i16::from(kind.attributes));
    let age_ms = |seconds: u32| now.saturating_sub(Duration::from_secs(seconds.into())).as_millis() as i64;

    ClientRow {
        user: (&*identity.user).into(),
        client_id: (&*identity.client_id).into(),
        host: identity.host.to_string().into(),
        software: (&*identity.software).into(),
        listener: (&*identity.listener).into(),
        topic: topic.into(),
        api_key: api.0,
        api_version: usage.api_version,
        acks,
        codec: attributes.map_or(-1, |bits| (bits & CODEC_MASK) as i8),
        is_idempotent: usage.batch_kind.is_some_and(|kind| kind.is_idempotent),
        is_transactional: attributes.is_some_and(|bits| bits & TRANSACTIONAL_BIT != 0),
        bytes: usage.bytes.cast_signed(),
        records: usage.records.cast_signed(),
        batches: usage.batches.cast_signed(),
        errors: usage.errors.cast_signed(),
        last_error: usage.last_error.map_or(0, |(code, _)| code.0),
        error_age_ms: usage.last_error.map_or(-1, |(_, at)| age_ms(at)),
        seen_age_ms: age_ms(usage.seen_at),
    }
}
