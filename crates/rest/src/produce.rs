//! The routes that write. A request is parsed and encoded as a whole before anything is sent, so only a broker can fail a
//! part of it.

use std::sync::Arc;

use milena_client::Topic;
use milena_http::header::{self, HeaderName};
use milena_http::{MAX_BODY_BYTES, Request, Response};
use milena_memory::Use;
use milena_operations::batches;
use tokio::runtime::Handle;

use crate::body::{self, Parsed};
use crate::coding::Coding;
use crate::delivery::{Detail, Outgoing, find_target, send};
use crate::error::{Code, Result};
use crate::format::Format;
use crate::lines::MAX_KEY_LEVELS;
use crate::records::{Entry, Records, Reserve};
use crate::resources::Reserved;
use crate::route::Query;
use crate::schemas;
use crate::shared::Call;

/// A larger body is parsed on another thread, so that it holds up no other connection.
const MAX_INLINE_BYTES: usize = 128 << 10;
/// Records of a hundred bytes take about so many times their body. A request waits for that much, and gets more only if it is free.
const USUAL_GROWTH: usize = 4;
/// Logs shrink to about one such part.
const USUAL_COMPRESSION: usize = 8;
const KEY_FIELD: &str = "key_field";
const SECRET_HEADERS: [HeaderName; 3] = [header::AUTHORIZATION, header::PROXY_AUTHORIZATION, header::COOKIE];

/// `POST /topics/T`, and `POST /topics/T/partitions/P`.
pub(crate) async fn records(call: &Call<'_>, topic: &str, partition: Option<i32>) -> Result<Response> {
    let format = Format::of(media_type(call.request)).ok_or_else(|| {
        Code::MEDIA_TYPE.because(format!(
            "The Content-Type must be application/vnd.kafka.F.v2+json, where F is json, text, binary, avro, jsonschema \
             or protobuf. To store any body as it is, post it to /topics/{topic}/raw, or its lines to /topics/{topic}/lines."
        ))
    })?;

    let (mut parsed, mut memory) =
        parse(call, USUAL_GROWTH, move |body, media_type, reserve| body::parse(body, media_type, format, reserve))
            .await?;
    for entry in &mut parsed.records.entries {
        entry.partition = entry.partition.or(partition);
    }

    memory.shrink(parsed.records.size());
    let topic = find_target(call.shared, call.login, topic, &parsed.records).await?;
    let outgoing = match format {
        Format::Schema(format) => Box::pin(encode(call, topic, parsed, format, memory)).await?,
        _ => Outgoing { topic, records: parsed.records, schema_ids: [None; 2], memory },
    };

    // Fluent Bit takes a response above 4 KiB for a failure, and sends its records again.
    let agent = call.request.headers().get(header::USER_AGENT);
    let is_fluent_bit = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Fluent-Bit"));
    send(call, outgoing, if is_fluent_bit { Detail::Count } else { Detail::Offsets }).await
}

/// `POST /topics/T/raw`.
pub(crate) async fn raw(call: &Call<'_>, topic: &str) -> Result<Response> {
    let mut records = key_and_headers(call.request)?;
    let add_value = move |body: &[u8], _: &str, reserve: Reserve<'_>| {
        reserve(records.size() + 2 * body.len())?;
        records.bytes.reserve_exact(body.len());
        records.entries[0].value = Some(records.add(body));
        Ok(records)
    };

    let (records, memory) = parse(call, 2, add_value).await?;
    send_plain(call, topic, records, memory, Detail::Offsets).await
}

/// `POST /topics/T/lines`.
pub(crate) async fn lines(call: &Call<'_>, topic: &str) -> Result<Response> {
    // Some senders add parameters of their own, but a misspelled one would lose the keys without a word.
    let query = Query::of(call.request)?;
    if let Some(name) = query.names().find(|name| name.starts_with("key") && *name != KEY_FIELD) {
        return Err(Code::MALFORMED.because(format!("The parameter for the keys is {KEY_FIELD}, and not {name}.")));
    }
    let key_field = query.all(KEY_FIELD).last().map(String::from);
    if key_field.as_ref().is_some_and(|path| path.split('.').count() > MAX_KEY_LEVELS) {
        return Err(Code::MALFORMED.because(format!("The {KEY_FIELD} has more than {MAX_KEY_LEVELS} levels.")));
    }

    let split = move |body: &[u8], media_type: &str, reserve: Reserve<'_>| {
        crate::lines::parse(body, media_type, key_field.as_deref(), reserve)
    };
    let (records, memory) = parse(call, USUAL_GROWTH, split).await?;
    send_plain(call, topic, records, memory, Detail::Count).await
}

fn media_type(request: &Request) -> &str {
    request.headers().get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or_default()
}

/// Waits for `growth` times the body in memory, and gives `parser` the plain body and its media type.
async fn parse<T: Send + 'static>(
    &Call { shared, request, .. }: &Call<'_>,
    growth: usize,
    parser: impl FnOnce(&[u8], &str, Reserve<'_>) -> Result<T> + Send + 'static,
) -> Result<(T, Reserved)> {
    let body = request.body();
    let coding = Coding::of(request)?;
    let plain_bytes = coding.map_or(body.len(), |_| MAX_BODY_BYTES.min(USUAL_COMPRESSION * body.len()));
    let budget = &shared.options.memory;
    let mut memory = Reserved::wait(budget.share(Use::HttpWrites), growth * plain_bytes, &shared.metrics).await?;

    if coding.is_none() && body.len() <= MAX_INLINE_BYTES {
        return Ok((parser(body, media_type(request), &mut |bytes| memory.grow(bytes))?, memory));
    }

    let body = body.clone();
    let media_type = media_type(request).to_owned();
    let share = budget.share(Use::Decompression).clone();
    let job = move || {
        let mut reserve = |bytes| memory.grow(bytes);
        let Some(coding) = coding else { return Ok((parser(&body, &media_type, &mut reserve)?, memory)) };

        // It is leased only in this job's turn, because the broker needs that share too.
        let lease = Handle::current().block_on(batches::reserve(&share, MAX_BODY_BYTES));
        let _lease = lease.map_err(|error| Code::UNAVAILABLE.because(error))?;
        Ok((parser(&coding.decode(&body)?, &media_type, &mut reserve)?, memory))
    };
    shared.parsers.run(job).await
}

/// One record without a value, as the query describes it.
fn key_and_headers(request: &Request) -> Result<Records> {
    let query = Query::of(request)?;
    let mut records = Records::default();
    let mut entry = Entry { key: query.bytes("key").last().map(|key| records.add(key)), ..Entry::default() };

    let lists = Vec::from_iter(query.all("header").chain(query.all("headers")));
    let mut copied = Vec::new();
    for name in lists.iter().flat_map(|list| list.split(',')).map(str::trim).filter(|name| !name.is_empty()) {
        let known = HeaderName::try_from(name)
            .map_err(|_| Code::MALFORMED.because(format!("`{name}` is no header's name.")))?;
        if SECRET_HEADERS.contains(&known) {
            return Err(Code::INVALID.because(format!("The header {name} has credentials, and is never stored.")));
        }
        // Once each, so that a record is no larger than its request.
        if request.headers().contains_key(&known) && !copied.contains(&known) {
            let values = request.headers().get_all(&known).iter();
            entry.headers.extend(values.map(|value| (name.to_owned(), Some(records.add(value.as_bytes())))));
            copied.push(known);
        }
    }

    records.entries.push(entry);
    Ok(records)
}

async fn send_plain(
    call: &Call<'_>,
    topic: &str,
    records: Records,
    mut memory: Reserved,
    detail: Detail,
) -> Result<Response> {
    memory.shrink(records.size());
    let topic = find_target(call.shared, call.login, topic, &records).await?;
    send(call, Outgoing { topic, records, schema_ids: [None; 2], memory }, detail).await
}

async fn encode(
    call: &Call<'_>,
    topic: Arc<Topic>,
    parsed: Parsed,
    format: milena_schema::Format,
    mut memory: Reserved,
) -> Result<Outgoing> {
    let Call { shared, login, .. } = call;
    let absent = || Code::INVALID_SCHEMA.because("This node has no schema registry. Set milena.registry.listener.");
    let registry = login.registry.clone().ok_or_else(absent)?;
    let encode = move || {
        let (records, schema_ids) =
            schemas::encode(parsed, format, &topic.name, &registry, &mut |bytes| memory.grow(bytes))?;
        memory.shrink(records.size());
        Ok(Outgoing { topic, records, schema_ids, memory })
    };
    shared.encoders.run(encode).await
}
