//! A topic's configs.

use askama::Template;
use milena_client::Topic;
use milena_client::admin::{ConfigChange, ConfigEntry, ConfigResource, ConfigSource};
use milena_http::Response;
use milena_operations::units;

use crate::context::{Context, redirect};
use crate::error::{PageError, Result, single};
use crate::figures::Figure;

#[derive(Template)]
#[template(path = "configs.html")]
struct ConfigsPage<'a> {
    cx: &'a Context,
    topic: &'a Topic,
    rows: Vec<ConfigRow>,
}

struct ConfigRow {
    entry: ConfigEntry,
}

impl ConfigRow {
    fn is_override(&self) -> bool {
        self.entry.source == ConfigSource::DynamicTopic
    }

    fn value(&self) -> &str {
        self.entry.value.as_deref().unwrap_or_default()
    }

    /// The value with its unit, if it is a time or a size.
    fn readable(&self) -> String {
        match (self.value().parse::<i64>(), self.entry.name.rsplit('.').next()) {
            (Ok(i64::MAX), _) => "unlimited".to_owned(),
            (Ok(ms @ 1000..), Some("ms")) => ms.duration(),
            (Ok(bytes @ 1024..), Some("bytes")) => bytes.human_size(),
            _ => String::new(),
        }
    }
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let (topic, matches) = (cx.topic().await?, cx.search());
    let entries = single(cx.admin().describe_configs(vec![ConfigResource::topic(&*topic.name)], false).await?)?;
    let mut rows: Vec<_> =
        entries.into_iter().filter(|it| matches(&it.name)).map(|entry| ConfigRow { entry }).collect();
    rows.sort_unstable_by_key(|row| (!row.is_override(), row.entry.name.clone()));
    let page = ConfigsPage { cx, topic: &topic, rows };
    if cx.params.has("edit") { cx.page(&topic.name, &page) } else { cx.live_page(&topic.name, &page) }
}

pub(crate) async fn alter(cx: &Context) -> Result<Response> {
    let (topic, name) = (cx.params.required("topic")?, cx.params.required("name")?);
    let change = if cx.params.has("default") {
        ConfigChange::Delete(name.to_owned())
    } else {
        let value = units::config_value(name, cx.params.text("value")).map_err(PageError::invalid)?;
        ConfigChange::Set(name.to_owned(), value)
    };
    single(cx.admin().alter_configs(vec![(ConfigResource::topic(topic), vec![change])], false).await?)?;
    redirect("/configs", &[("topic", topic), ("done", "Saved")])
}
