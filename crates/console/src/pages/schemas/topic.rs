//! The latest schemas of a topic's keys and values.

use askama::Template;
use milena_client::Topic;
use milena_http::Response;
use milena_schema::{Part, SubjectVersion, found};

use super::with_registry;
use crate::context::Context;
use crate::error::Result;
use crate::records::payload::{Detail, Format, Payload};

#[derive(Template)]
#[template(path = "topic_schemas.html")]
struct TopicSchemasPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    /// Each with its text.
    versions: Vec<(SubjectVersion, Payload)>,
}

pub(crate) async fn show(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let subjects = [Part::Value, Part::Key].map(|part| part.subject(&topic.name));

    let mut versions = Vec::new();
    for subject in subjects.into_iter().filter(|_| cx.session.registry.is_some()) {
        if let Some(latest) = with_registry(cx, move |registry| found(registry.version(&subject, None))).await? {
            let text = Payload::new(Some(latest.definition.text.as_bytes()), Format::Auto, Detail::Full);
            versions.push((latest, text));
        }
    }
    cx.page(&topic.name, &TopicSchemasPage { cx, topic: &topic, versions })
}
