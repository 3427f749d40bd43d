//! Produces one record.

use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use milena_client::{Record, Topic};
use milena_http::Response;
use milena_schema::{Encoded, Part, Selector};

use super::partition::named_partition;
use crate::context::{Context, redirect};
use crate::error::{PageError, Result};
use crate::records::fetch::blocking;
use crate::records::payload::parse_hex;

#[derive(Template)]
#[template(path = "produce.html")]
struct ProducePage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    has_schemas: bool,
}

pub(crate) async fn form(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let has_schemas = cx.session.registry.is_some() || cx.options.schemas.contains_key(&*topic.name);
    cx.page(&topic.name, &ProducePage { cx, topic: &topic, has_schemas })
}

pub(crate) async fn send(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let key = encode(cx, &topic, Part::Key).await?;
    let value = encode(cx, &topic, Part::Value).await?;
    let headers = cx.params.assignments("headers")?;
    let headers: Vec<_> = headers.into_iter().map(|(name, value)| (name, Some(value.as_bytes()))).collect();
    let mut record = Record::to(&topic.name).headers(&headers);
    if let Some(key) = &key {
        record = record.key(key);
    }
    if let Some(value) = &value {
        record = record.value(value);
    }
    if cx.params.has("partition") {
        record = record.partition(named_partition(cx, &topic)?.partition);
    }
    let producer = cx.client().producer().linger(Duration::ZERO).auto_create_topics(false).build()?;
    let delivered = tokio::time::timeout(cx.cluster().time_left(), async { producer.send(&record).await?.await }).await;
    producer.close(Duration::ZERO).await;
    let unknown = |_| PageError::internal("The record was not acknowledged in time. It may have been written.");
    let delivered = delivered.map_err(unknown)??;
    let (partition, offset) =
        (delivered.partition.to_string(), delivered.offset.map(|it| it.to_string()).unwrap_or_default());
    redirect(
        "/produce",
        &[("topic", &topic.name), ("partition", &partition), ("offset", &offset), ("done", "Produced")],
    )
}

async fn encode(cx: &Context, topic: &Topic, part: Part) -> Result<Option<Vec<u8>>> {
    let name = part.name();
    // A form sends each line break as CRLF.
    let text = cx.params.text(name).replace("\r\n", "\n");
    let json = || {
        let invalid = |error| PageError::invalid(format!("The {name} is not valid JSON: {error}"));
        serde_json::from_str::<serde::de::IgnoredAny>(&text).map_err(invalid)
    };
    Ok(Some(match cx.params.text(&format!("{name}_format")) {
        "null" => return Ok(None),
        _ if text.is_empty() && part == Part::Key => return Ok(None),
        "" => text.into_bytes(),
        "json" => json().map(|_| text.as_bytes().to_vec())?,
        "hex" => {
            parse_hex(&text).ok_or_else(|| PageError::invalid(format!("The {name} is not pairs of hex digits.")))?
        }
        "schema" => {
            json()?;
            let options = Arc::clone(&cx.options);
            let registry = cx.session.registry.clone();
            let topic = Arc::clone(&topic.name);
            let encode = move || {
                let codec = match (options.schemas.get(&*topic), &registry) {
                    (Some(codec), _) if part == Part::Value => Ok(codec.clone()),
                    (_, Some(registry)) => registry.codec(Selector::Subject(&part.subject(&topic), None), None),
                    _ => return Err(PageError::invalid(format!("No schema is configured for the {name}."))),
                };
                codec.and_then(|codec| codec.encode_text(&text).map(Encoded::with_prefix)).map_err(PageError::invalid)
            };
            blocking(encode).await?
        }
        other => return Err(PageError::invalid(format!("The format `{other}` is unknown."))),
    }))
}
