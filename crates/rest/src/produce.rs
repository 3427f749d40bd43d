//! The routes that write. A request is parsed and encoded as a whole before anything is sent, so only a broker can fail a
//! part of it. Status 200 means that every record is committed.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use milena_client::{Delivery, Error, Producer, RecordMetadata};
use milena_http::header::{self, HeaderName};
use milena_http::{Request, Response, StatusCode};
use milena_memory::Use;
use milena_protocol::ErrorCode;
use serde_json::json;
use tokio::time::Instant;

use crate::body::{self, Parsed};
use crate::describe::{find, find_partition};
use crate::error::{Code, RestError, Result, respond};
use crate::format::Format;
use crate::records::{Entry, Records};
use crate::resources::Reserved;
use crate::route::Query;
use crate::schemas;
use crate::shared::Call;

/// A larger body is parsed on another thread, so that it holds up no other connection.
const MAX_INLINE_BYTES: usize = 128 << 10;
/// Records of a hundred bytes take about so many times their body. A request waits for that much, and gets more only if it is free.
const USUAL_GROWTH: usize = 4;
/// With the delivery timeout, it is below the time of a request. So no record is still retried when its caller repeats it.
const MAX_PREPARATION: Duration = Duration::from_secs(4);
/// Further failures get only their error's name, so that the response stays within the request's memory.
const MAX_EXPLAINED_FAILURES: usize = 100;
const FINAL_FAILURE: u32 = 50002;
const RETRIABLE_FAILURE: u32 = 50003;
const SECRET_HEADERS: [HeaderName; 3] = [header::AUTHORIZATION, header::PROXY_AUTHORIZATION, header::COOKIE];

/// A request that is ready to be sent.
struct Outgoing {
    topic: Arc<str>,
    records: Records,
    schema_ids: [Option<u32>; 2],
    memory: Reserved,
}

/// `POST /topics/T`, and `POST /topics/T/partitions/P`.
pub(crate) async fn records(call: &Call<'_>, topic: &str, partition: Option<i32>) -> Result<Response> {
    let Call { shared, request, .. } = call;
    check_encoding(request)?;
    let media_type = request.headers().get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let format = Format::of(media_type).ok_or_else(|| {
        Code::MEDIA_TYPE.because(format!(
            "The Content-Type must be application/vnd.kafka.F.v2+json, where F is json, text, binary, avro, jsonschema \
             or protobuf. To store any body as it is, post it to /topics/{topic}/raw."
        ))
    })?;

    let mut memory = reserve(call, USUAL_GROWTH * request.body().len()).await?;
    let (mut parsed, mut memory) = if request.body().len() <= MAX_INLINE_BYTES {
        (body::parse(request.body(), media_type, format, &mut |bytes| memory.grow(bytes))?, memory)
    } else {
        let (body, media_type) = (request.body().clone(), media_type.to_owned());
        let parse = move || Ok((body::parse(&body, &media_type, format, &mut |bytes| memory.grow(bytes))?, memory));
        shared.parsers.run(parse).await?
    };
    for entry in &mut parsed.records.entries {
        entry.partition = entry.partition.or(partition);
    }

    memory.shrink(parsed.records.size());
    let topic = check_target(call, topic, &parsed.records).await?;
    let outgoing = match format {
        Format::Schema(format) => Box::pin(encode(call, topic, parsed, format, memory)).await?,
        _ => Outgoing { topic, records: parsed.records, schema_ids: [None; 2], memory },
    };
    send(call, outgoing).await
}

/// `POST /topics/T/raw`.
pub(crate) async fn raw(call: &Call<'_>, topic: &str) -> Result<Response> {
    let request = call.request;
    check_encoding(request)?;
    let mut memory = reserve(call, 2 * request.body().len()).await?;
    memory.grow(2 * request.body().len())?;

    let query = Query::of(request)?;
    let mut records = Records::default();
    let mut entry = Entry { key: query.all("key").last().map(|key| records.add(key.as_bytes())), ..Entry::default() };

    let mut copied = Vec::new();
    for name in query
        .all("header")
        .chain(query.all("headers"))
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .filter(|name| !name.is_empty())
    {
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
    records.bytes.reserve_exact(request.body().len());
    entry.value = Some(records.add(request.body()));
    records.entries.push(entry);

    memory.grow(records.size())?;
    let topic = check_target(call, topic, &records).await?;
    send(call, Outgoing { topic, records, schema_ids: [None; 2], memory }).await
}

async fn reserve(Call { shared, .. }: &Call<'_>, bytes: usize) -> Result<Reserved> {
    Reserved::wait(shared.options.memory.share(Use::HttpWrites), bytes, &shared.metrics).await
}

fn check_encoding(request: &Request) -> Result<()> {
    if request.headers().get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(Code::MEDIA_TYPE.because("A body with a Content-Encoding is not supported. Send it uncompressed."));
    }
    Ok(())
}

async fn check_target(call: &Call<'_>, topic: &str, records: &Records) -> Result<Arc<str>> {
    let topic = find(&call.login.client, topic, call.shared.options.creates_topics).await?;
    for partition in records.entries.iter().filter_map(|entry| entry.partition) {
        find_partition(&topic, partition)?;
    }
    Ok(Arc::clone(&topic.name))
}

async fn encode(
    call: &Call<'_>,
    topic: Arc<str>,
    parsed: Parsed,
    format: milena_schema::Format,
    mut memory: Reserved,
) -> Result<Outgoing> {
    let Call { shared, login, .. } = call;
    let absent = || Code::INVALID_SCHEMA.because("This node has no schema registry. Set milena.registry.listener.");
    let registry = login.registry.clone().ok_or_else(absent)?;
    let encode = move || {
        let (records, schema_ids) =
            schemas::encode(parsed, format, &topic, &registry, &mut |bytes| memory.grow(bytes))?;
        memory.shrink(records.size());
        Ok(Outgoing { topic, records, schema_ids, memory })
    };
    shared.encoders.run(encode).await
}

/// Sends in a task of its own. If the caller disconnects, its records still go out together, and keep their memory until
/// they are delivered.
async fn send(&Call { shared, login, received, .. }: &Call<'_>, outgoing: Outgoing) -> Result<Response> {
    if received.elapsed() > MAX_PREPARATION {
        return Err(Code::UNAVAILABLE.because("The request has waited too long to be sent. Nothing was written."));
    }

    let producer = login.producer()?;
    producer.follow_metadata(&outgoing.topic);
    let login = Arc::clone(login);
    let in_progress = shared.begin();
    let metrics = Arc::clone(&shared.metrics);
    let task = tokio::task::spawn_local(async move {
        let _in_progress = in_progress;
        let Outgoing { topic, records, schema_ids, memory } = outgoing;
        let (started, count) = (Instant::now(), records.entries.len());
        let (deliveries, refusal) = enqueue(&producer, &topic, records).await;

        let mut outcomes = Outcomes::new(count);
        for delivery in deliveries {
            outcomes.add(delivery.await.as_ref());
        }
        if let Some(error) = &refusal {
            (outcomes.count..count).for_each(|_| outcomes.add(Err(error)));
        }

        if refusal.is_some() || outcomes.has_ended_producer {
            login.retire_producer();
        }
        metrics.produced(count - outcomes.failures, outcomes.failures, started.elapsed());
        let (status, text) = outcomes.finish(schema_ids);
        respond(status, memory.hold(text))
    });
    task.await.map_err(|_| Code::UNAVAILABLE.because("The outcome of the records is unknown."))
}

/// Stops at the first record that the producer refuses, because the reason holds for the others too.
async fn enqueue(producer: &Producer, topic: &str, records: Records) -> (Vec<Delivery>, Option<Error>) {
    let mut deliveries = Vec::with_capacity(records.entries.len());
    for entry in &records.entries {
        match producer.send(&records.record(topic, entry, &records.headers(entry))).await {
            Ok(delivery) => deliveries.push(delivery),
            Err(error) => return (deliveries, Some(error)),
        }
    }
    (deliveries, None)
}

/// The response, while the outcomes of the records arrive in their order.
struct Outcomes {
    text: Vec<u8>,
    count: usize,
    failures: usize,
    /// The failure that decides the status.
    worst: Option<(Code, String)>,
    /// A producer that gets no id takes no further record, even after its user has got the right.
    has_ended_producer: bool,
}

impl Outcomes {
    fn new(records: usize) -> Self {
        let mut text = Vec::with_capacity(records * 70 + 80);
        text.extend_from_slice(br#"{"offsets":["#);
        Self { text, count: 0, failures: 0, worst: None, has_ended_producer: false }
    }

    fn add(&mut self, outcome: std::result::Result<&RecordMetadata, &Error>) {
        let separator = if self.count == 0 { "" } else { "," };
        self.count += 1;

        // Writing to a Vec cannot fail.
        let _ = match outcome {
            Ok(RecordMetadata { partition, offset, .. }) => {
                let offset = offset.unwrap_or(-1);
                write!(
                    self.text,
                    r#"{separator}{{"partition":{partition},"offset":{offset},"error_code":null,"error":null}}"#
                )
            }
            Err(error) => {
                let (code, message) = self.fail(error);
                let entry = json!({ "partition": null, "offset": null, "error_code": code, "error": message });
                write!(self.text, "{separator}{entry}")
            }
        };
    }

    /// Returns the code and the message of a record's entry.
    fn fail(&mut self, error: &Error) -> (u32, String) {
        self.failures += 1;
        self.has_ended_producer |= error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
            || matches!(error, Error::Authentication { .. } | Error::Closed);

        let code = Code::of(error);
        let rank = |code| {
            [Code::INVALID, Code::UNAVAILABLE, Code::DENIED, Code::UNAUTHORIZED].iter().position(|it| *it == code)
        };
        if self.worst.as_ref().is_none_or(|(worst, _)| rank(code) > rank(*worst)) {
            self.worst = Some((code, RestError::from(error.clone()).message));
        }

        let message = match error.root().code() {
            _ if self.failures <= MAX_EXPLAINED_FAILURES => code.because(error).message,
            Some(cause) => cause.name().to_owned(),
            None => "failed".to_owned(),
        };
        (if code == Code::UNAVAILABLE { RETRIABLE_FAILURE } else { FINAL_FAILURE }, message)
    }

    fn finish(mut self, [key_id, value_id]: [Option<u32>; 2]) -> (StatusCode, Vec<u8>) {
        let _ = write!(self.text, r#"],"key_schema_id":{},"value_schema_id":{}"#, json!(key_id), json!(value_id));
        if let Some((code, cause)) = &self.worst {
            let message = json!(format!("{} of {} records have failed: {cause}", self.failures, self.count));
            let _ = write!(self.text, r#","error_code":{},"message":{message}"#, code.0);
        }
        self.text.extend_from_slice(b"}\n");
        (self.worst.map_or(StatusCode::OK, |(code, _)| code.status()), self.text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn the_status_is_that_of_the_failure_which_needs_action_first() {
        let [denied, in_doubt, invalid] =
            [ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorCode::REQUEST_TIMED_OUT, ErrorCode::INVALID_RECORD];
        for (failures, status, codes) in [
            (vec![invalid], 422, vec![FINAL_FAILURE]),
            (vec![invalid, in_doubt], 503, vec![FINAL_FAILURE, RETRIABLE_FAILURE]),
            (vec![in_doubt, denied, invalid], 403, vec![RETRIABLE_FAILURE, FINAL_FAILURE, FINAL_FAILURE]),
        ] {
            let mut outcomes = Outcomes::new(failures.len());
            failures.iter().for_each(|code| outcomes.add(Err(&(*code).into())));
            let (found, text) = outcomes.finish([None, Some(7)]);

            let body: Value = serde_json::from_slice(&text).unwrap();
            let entries = Vec::from_iter(body["offsets"].as_array().unwrap().iter().map(|it| it["error_code"].clone()));
            assert_eq!((found.as_u16(), json!(entries), &body["value_schema_id"]), (status, json!(codes), &json!(7)));
        }
    }
}
