//! Produces one record: a new one, or with `copy=PARTITION:OFFSET` a copy. With `return`, the original is a dead letter.

use askama::Template;
use milena_client::Topic;
use milena_http::{Response, StatusCode};
use milena_operations::dead_letters::Original;

use super::partition::named_partition;
use crate::context::{Context, redirect};
use crate::error::{PageError, Result};
use crate::internal_topics;
use crate::records::decoder::Decoder;
use crate::records::draft::{Draft, Source};
use crate::records::fetch::blocking;
use crate::records::original::{access, parse_place};
use crate::records::outgoing;

#[derive(Template)]
#[template(path = "produce.html")]
struct ProducePage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    has_schemas: bool,
    draft: Draft,
    /// The partition and offset of the original.
    copy: Option<(i32, i64)>,
    /// The topic that gets a copy.
    to: String,
    /// The partition and offset of the record that has just been produced.
    written: Option<(i32, i64)>,
    error: Option<PageError>,
}

impl<'a> ProducePage<'a> {
    /// The form with the fields of the request.
    fn new(cx: &'a Context, topic: &'a Topic) -> Result<Self> {
        Ok(Self {
            cx,
            topic,
            has_schemas: cx.session.registry.is_some() || cx.options.schemas.contains_key(&*topic.name),
            draft: Draft::submitted(&cx.params),
            copy: cx.params.get("copy").map(parse_place).transpose()?,
            to: cx.params.get("to").unwrap_or(&topic.name).to_owned(),
            written: cx.params.text("partition").parse().ok().zip(cx.params.text("offset").parse().ok()),
            error: None,
        })
    }

    async fn fill(&mut self, place: (i32, i64)) -> Result<()> {
        let Original { record, topic, .. } = original(self.cx, self.topic, place).await?;
        let decoder = Decoder::chosen(self.cx, &topic)?;
        self.draft = blocking(move || Ok(Draft::copy_of(Source { record: &record, decoder: &decoder }))).await?;
        self.copy = Some(place);
        self.to = topic;
        Ok(())
    }
}

pub(crate) async fn form(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    internal_topics::reject(&topic.name)?;
    let mut page = ProducePage::new(cx, &topic)?;
    if let Some(place) = page.copy {
        page.fill(place).await?;
    } else if let Some(place) = page.written {
        // Without scripts, the form gets its values back from the record. The visitor may not be allowed to read it.
        _ = tokio::time::timeout(cx.cluster().time_left() / 4, page.fill(place)).await;
    } else if page.has_schemas && !["key", "value", "key_format", "value_format"].iter().any(|it| cx.params.has(it)) {
        // The form works without the registry too.
        let empty = Draft::submitted(&cx.params);
        let decoder = Decoder::automatic(cx, &topic.name);
        let samples = blocking(move || Ok(empty.with_samples(&decoder)));
        if let Ok(Ok(draft)) = tokio::time::timeout(cx.cluster().time_left() / 4, samples).await {
            page.draft = draft;
        }
    }
    cx.page(&topic.name, &page)
}

pub(crate) async fn send(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    internal_topics::reject(&topic.name)?;
    let page = ProducePage::new(cx, &topic)?;
    match produce(cx, &page).await {
        // The router ends the session, or adds that the record may have been written.
        Err(error) if error.status != StatusCode::UNAUTHORIZED && !error.is_outage() => {
            let status = error.status;
            let mut response = cx.page(&topic.name, &ProducePage { error: Some(error), ..page })?;
            *response.status_mut() = status;
            Ok(response)
        }
        response => response,
    }
}

async fn produce(cx: &Context, page: &ProducePage<'_>) -> Result<Response> {
    let (topic, original) = match page.copy {
        Some(place) => (access(cx).destination(&page.to).await?, Some(original(cx, page.topic, place).await?)),
        None => (cx.topic().await?, None),
    };
    // The producer would retry until the page times out.
    if let Some(note) = cx.cluster().write_refusal(&topic.name).await {
        return Err(PageError::invalid(note));
    }
    let chosen = cx.params.has("partition").then(|| named_partition(cx, &topic)).transpose()?;
    let draft = Draft::submitted(&cx.params);
    let target = Decoder::automatic(cx, &topic.name);
    let decoder = Decoder::automatic(cx, original.as_ref().map_or("", |it| &it.topic));
    let encode = move || {
        let source = original.as_ref().map(|it| Source { record: &it.record, decoder: &decoder });
        Ok((draft.encode(&target, source)?, original))
    };
    let (record, original) = blocking(encode).await?;
    let kept = original.as_ref().filter(|it| it.record.key == record.key).and_then(|it| it.partition_in(&topic));
    let partition = chosen.map(|it| it.partition).or(kept);

    let delivered = match original {
        Some(mut letter) if cx.params.has("return") => {
            letter.record = record;
            letter.topic = topic.name.to_string();
            letter.partition = partition;
            Box::pin(outgoing::send_letter(cx, &page.topic.name, letter)).await?
        }
        _ => outgoing::send(cx, &topic.name, partition, &record).await?,
    };
    let partition = delivered.partition.to_string();
    let offset = delivered.offset.map(|it| it.to_string()).unwrap_or_default();
    redirect(
        "/produce",
        &[("topic", &topic.name), ("partition", &partition), ("offset", &offset), ("done", "Produced")],
    )
}

async fn original(cx: &Context, topic: &Topic, place: (i32, i64)) -> Result<Original> {
    let access = access(cx);
    let original = Original::read(&access, &topic.name, place).await?;
    Ok(if cx.params.has("return") { original.restore(&access).await? } else { original })
}
