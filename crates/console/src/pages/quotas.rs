//! Client quotas.

use askama::Template;
use milena_client::admin::QuotaEntity;
use milena_http::Response;
use milena_operations::quotas::{self, ENTITY_TYPES};

use crate::context::{Context, Pager, redirect};
use crate::error::{PageError, Result};
use crate::figures::Unit;

#[derive(Template)]
#[template(path = "quotas.html")]
struct QuotasPage<'a> {
    cx: &'a Context,
    rows: &'a [QuotaRow<'a>],
    pager: Pager,
}

struct QuotaRow<'a> {
    entity: &'a QuotaEntity,
    key: &'a str,
    value: f64,
}

impl QuotaRow<'_> {
    fn readable(&self) -> String {
        if self.key.ends_with("byte_rate") { format!("{}/s", Unit::Bytes.format(self.value)) } else { String::new() }
    }
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let quotas = cx.admin().describe_client_quotas(&QuotaEntity::new()).await?;
    let matches = cx.search();
    let mut rows = Vec::new();
    for (entity, values) in &quotas {
        if entity.values().any(|name| matches(name.as_deref().unwrap_or("default"))) {
            rows.extend(values.iter().map(|(key, value)| QuotaRow { entity, key, value: *value }));
        }
    }
    let (rows, pager) = cx.paginate(&rows);
    cx.live_page("Quotas", &QuotasPage { cx, rows, pager })
}

pub(crate) async fn set(cx: &Context) -> Result<Response> {
    let value = cx.params.parsed("value", |text| text.parse().ok().filter(|value: &f64| value.is_finite()))?;
    alter(cx, Some(value), "Saved").await
}

pub(crate) async fn delete(cx: &Context) -> Result<Response> {
    alter(cx, None, "Deleted").await
}

async fn alter(cx: &Context, value: Option<f64>, done: &str) -> Result<Response> {
    let entity = quotas::entity(ENTITY_TYPES.map(|kind| (cx.params.get(kind), cx.params.is("default", kind))))
        .map_err(|index| {
            PageError::invalid(format!("Give either a name or the default for `{}`.", ENTITY_TYPES[index]))
        })?;
    if entity.is_empty() {
        return Err(PageError::invalid("Give a user, a client id or an IP address."));
    }
    cx.admin().alter_client_quotas(&entity, &[(cx.params.required("key")?, value)], false).await?;
    redirect("/quotas", &[("done", done)])
}
