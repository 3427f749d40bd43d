//! A topic's configs, and the table and the form that a broker's page shares.

use askama::Template;
use milena_client::Topic;
use milena_client::admin::{ConfigChange, ConfigEntry, ConfigResource, ConfigSource, ResourceType};
use milena_http::Response;
use milena_operations::{configs, units};

use crate::context::{Context, redirect};
use crate::error::{PageError, Result, single};
use crate::figures::Figure;
use crate::internal_topics;

#[derive(Template)]
#[template(path = "configs.html")]
struct ConfigsPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    rows: Vec<ConfigRow>,
}

pub(super) struct ConfigRow {
    pub(super) entry: ConfigEntry,
    pub(super) source: &'static str,
    /// Whether the value is set on this topic or broker.
    pub(super) is_override: bool,
    pub(super) description: Option<String>,
}

impl ConfigRow {
    fn new(mut entry: ConfigEntry, kind: ResourceType) -> Self {
        let (source, is_override) = match entry.source {
            ConfigSource::Default => ("default", false),
            ConfigSource::DynamicTopic => ("set on topic", true),
            _ if kind == ResourceType::Topic => ("broker default", false),
            ConfigSource::DynamicBroker => ("set on broker", true),
            ConfigSource::DynamicDefaultBroker => ("cluster default", false),
            _ => ("set at startup", false),
        };
        entry.read_only |= configs::is_managed(&entry.name);
        Self { description: configs::description(kind, &entry.name), entry, source, is_override }
    }

    pub(super) fn value(&self) -> &str {
        self.entry.value.as_deref().unwrap_or_default()
    }

    /// The value with its unit, if it is a time or a size.
    pub(super) fn readable(&self) -> String {
        match (self.value().parse::<i64>(), self.entry.name.rsplit('.').next()) {
            (Ok(i64::MAX), _) => "unlimited".to_owned(),
            (Ok(ms @ 1000..), Some("ms")) => ms.duration(),
            (Ok(bytes @ 1024..), Some("bytes")) => bytes.human_size(),
            _ => String::new(),
        }
    }
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let topic = cx.topic().await?;
    let mut rows = rows(cx, ConfigResource::topic(&*topic.name)).await?;
    for ConfigRow { entry, .. } in &mut rows {
        entry.read_only |= internal_topics::locks_config(&topic.name, &entry.name);
    }
    let page = ConfigsPage { cx, topic: &topic, rows };
    if cx.params.has("edit") { cx.page(&topic.name, &page) } else { cx.live_page(&topic.name, &page) }
}

pub(crate) async fn alter(cx: &Context) -> Result<Response> {
    let topic = cx.params.required("topic")?;
    if internal_topics::locks_config(topic, cx.params.text("name")) {
        return Err(PageError::invalid(
            "This config could remove the records of an internal topic. Use `milena config set`.",
        ));
    }
    change(cx, ConfigResource::topic(topic)).await?;
    redirect("/configs", &[("topic", topic), ("done", "Saved")])
}

/// The configs that match the search: first the overrides, and last the defaults.
pub(super) async fn rows(cx: &Context, resource: ConfigResource) -> Result<Vec<ConfigRow>> {
    let kind = resource.kind;
    let matches = cx.search();
    let entries = single(cx.admin().describe_configs(vec![resource], false).await?)?;
    let mut rows: Vec<_> =
        entries.into_iter().filter(|it| matches(&it.name)).map(|it| ConfigRow::new(it, kind)).collect();
    rows.sort_by_cached_key(|row| (!row.is_override, row.entry.is_default(), row.entry.name.clone()));
    Ok(rows)
}

/// Sets or deletes the config that the form names.
pub(super) async fn change(cx: &Context, resource: ConfigResource) -> Result<()> {
    let name = cx.params.required("name")?;
    let change = if cx.params.has("default") {
        ConfigChange::Delete(name.to_owned())
    } else {
        let value = units::config_value(name, cx.params.text("value")).map_err(PageError::invalid)?;
        ConfigChange::Set(name.to_owned(), value)
    };
    single(cx.admin().alter_configs(vec![(resource, vec![change])], false).await?)
}
