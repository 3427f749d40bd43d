//! Sends the records of a request, and reports their outcomes. Status 200 means that every record is committed.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use milena_client::{Delivery, Error, Producer, RecordMetadata, Topic};
use milena_http::{Response, StatusCode};
use milena_protocol::ErrorCode;
use serde_json::json;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use crate::describe::find_with;
use crate::error::{Code, RestError, Result, respond};
use crate::logins::Login;
use crate::records::Records;
use crate::resources::Reserved;
use crate::shared::{Call, Shared};

/// With the delivery timeout, it is below the time of a request. So no record is still retried when its caller repeats it.
const MAX_PREPARATION: Duration = Duration::from_secs(4);
/// Further failures get only their error's name, so that the response stays within the request's memory.
const MAX_EXPLAINED_FAILURES: usize = 100;
const FINAL_FAILURE: u32 = 50002;
const RETRIABLE_FAILURE: u32 = 50003;

/// A request that is ready to be sent.
pub(crate) struct Outgoing {
    pub(crate) topic: Arc<Topic>,
    pub(crate) records: Records,
    pub(crate) schema_ids: [Option<u32>; 2],
    pub(crate) memory: Reserved,
}

/// What a response says of the records.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Detail {
    Offsets,
    /// How many are committed.
    Count,
}

/// Looks up the topic, which must have the partitions that the records name.
pub(crate) async fn find_target(shared: &Shared, login: &Login, topic: &str, records: &Records) -> Result<Arc<Topic>> {
    let partitions = records.entries.iter().filter_map(|entry| entry.partition);
    find_with(&login.client, topic, shared.options.creates_topics, partitions).await
}

/// Sends in a task of its own. If the connection ends, its records still go out together, and keep their memory until they
/// are delivered.
pub(crate) async fn send(
    &Call { shared, login, received, .. }: &Call<'_>,
    outgoing: Outgoing,
    detail: Detail,
) -> Result<Response> {
    let shared = Arc::clone(shared);
    let login = Arc::clone(login);
    let in_progress = shared.begin();
    let task = tokio::task::spawn_local(async move {
        let _in_progress = in_progress;
        let Outgoing { topic, records, schema_ids, memory } = outgoing;
        let started = Instant::now();
        let mut outcomes = deliver(&login, &topic, &records, detail, received).await?;

        // The cached topic was out of date. What has reached it is gone with it, so the records can go to its successor.
        if outcomes.orphans > 0 && outcomes.orphans == outcomes.count {
            let current = Box::pin(find_target(&shared, &login, &topic.name, &records)).await?;
            if current.id != topic.id {
                outcomes = Box::pin(deliver(&login, &current, &records, detail, received)).await?;
            }
        }

        shared.metrics.produced(outcomes.count - outcomes.failures, outcomes.failures, started.elapsed());
        let (status, text) = outcomes.finish(schema_ids);
        Ok(respond(status, memory.hold(text)))
    });
    task.await.map_err(|_| Code::UNAVAILABLE.because("The outcome of the records is unknown."))?
}

async fn deliver(
    login: &Login,
    topic: &Topic,
    records: &Records,
    detail: Detail,
    received: Instant,
) -> Result<Outcomes> {
    if received.elapsed() > MAX_PREPARATION {
        return Err(Code::UNAVAILABLE.because("The request has waited too long to be sent. Nothing was written."));
    }

    let producer = login.producer()?;
    producer.begin_request(&topic.name);
    // In one turn of the thread, so that all records go by the same metadata.
    let (deliveries, refusal) = unconstrained(enqueue(&producer, &topic.name, records)).await;

    let count = records.entries.len();
    let mut outcomes = Outcomes::new(count, detail);
    for delivery in deliveries {
        outcomes.add(delivery.await.as_ref());
    }
    if let Some(error) = &refusal {
        (outcomes.count..count).for_each(|_| outcomes.add(Err(error)));
    }

    if refusal.is_some() || outcomes.has_ended_producer {
        login.retire_producer();
    }
    Ok(outcomes)
}

/// Stops at the first record that the producer refuses, because the reason holds for the others too.
async fn enqueue(producer: &Producer, topic: &str, records: &Records) -> (Vec<Delivery>, Option<Error>) {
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
    detail: Detail,
    text: Vec<u8>,
    count: usize,
    failures: usize,
    /// The failure that decides the status.
    worst: Option<(Code, String)>,
    /// A producer that gets no id takes no further record, even after its user has got the right.
    has_ended_producer: bool,
    /// The failures whose topic has been deleted.
    orphans: usize,
}

impl Outcomes {
    fn new(records: usize, detail: Detail) -> Self {
        let mut text = Vec::new();
        if detail == Detail::Offsets {
            text.reserve(records * 70 + 80);
            text.extend_from_slice(br#"{"offsets":["#);
        }
        Self { detail, text, count: 0, failures: 0, worst: None, has_ended_producer: false, orphans: 0 }
    }

    fn add(&mut self, outcome: std::result::Result<&RecordMetadata, &Error>) {
        let separator = if self.count == 0 { "" } else { "," };
        self.count += 1;
        if self.detail == Detail::Count {
            drop(outcome.map_err(|error| self.fail(error)));
            return;
        }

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
        self.orphans += usize::from(error.code() == Some(ErrorCode::UNKNOWN_TOPIC_ID));
        self.has_ended_producer |= error.code() == Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED)
            || matches!(error, Error::Authentication { .. } | Error::Closed);

        let code = Code::of(error);
        let rank = |code| {
            [Code::INVALID, Code::UNAVAILABLE, Code::DENIED, Code::UNAUTHORIZED].iter().position(|it| *it == code)
        };
        if self.worst.as_ref().is_none_or(|(worst, _)| rank(code) > rank(*worst)) {
            self.worst = Some((code, format!("number {}: {}", self.count, RestError::from(error.clone()).message)));
        }

        let message = match error.root().code() {
            _ if self.failures <= MAX_EXPLAINED_FAILURES => code.because(error).message,
            Some(cause) => cause.name().to_owned(),
            None => "failed".to_owned(),
        };
        (if code == Code::UNAVAILABLE { RETRIABLE_FAILURE } else { FINAL_FAILURE }, message)
    }

    fn finish(mut self, [key_id, value_id]: [Option<u32>; 2]) -> (StatusCode, Vec<u8>) {
        let _ = match self.detail {
            Detail::Offsets => {
                write!(self.text, r#"],"key_schema_id":{},"value_schema_id":{}"#, json!(key_id), json!(value_id))
            }
            Detail::Count => write!(self.text, r#"{{"records":{}"#, self.count - self.failures),
        };
        if let Some((code, cause)) = &self.worst {
            let message = json!(format!("{} of {} records have failed, such as {cause}", self.failures, self.count));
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
            let mut outcomes = Outcomes::new(failures.len(), Detail::Offsets);
            failures.iter().for_each(|code| outcomes.add(Err(&(*code).into())));
            let (found, text) = outcomes.finish([None, Some(7)]);

            let body: Value = serde_json::from_slice(&text).unwrap();
            let entries = Vec::from_iter(body["offsets"].as_array().unwrap().iter().map(|it| it["error_code"].clone()));
            assert_eq!((found.as_u16(), json!(entries), &body["value_schema_id"]), (status, json!(codes), &json!(7)));
        }
    }
}
