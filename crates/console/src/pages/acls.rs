//! ACLs.

use std::sync::Arc;

use askama::Template;
use milena_client::Topic;
use milena_client::admin::{Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType};
use milena_http::Response;
use milena_operations::acls;
use milena_operations::lockout::AccessChange;
use milena_protocol::ErrorCode;

use crate::context::{Context, Pager, redirect};
use crate::error::{PageError, Result, single};
use crate::lockout;
use crate::params::{Params, trim};

#[derive(Template)]
#[template(path = "acls.html")]
struct AclsPage<'a> {
    cx: &'a Context,
    topic: Option<Arc<Topic>>,
    has_authorizer: bool,
    rows: &'a [Acl],
    pager: Pager,
}

fn operations() -> impl Iterator<Item = AclOperation> {
    (AclOperation::READ.0..=AclOperation::TWO_PHASE_COMMIT.0).map(AclOperation).chain([AclOperation::ALL])
}

fn resource_types() -> impl Iterator<Item = AclResourceType> {
    (AclResourceType::TOPIC.0..=AclResourceType::USER.0).map(AclResourceType)
}

fn warning(acl: &Acl) -> Option<String> {
    acls::warning(acl).or_else(|| acls::wildcard_note(acl))
}

/// As a topic's tab, it has the ACLs that apply to that topic, also by a prefix or a wildcard.
pub(crate) async fn list(cx: &Context) -> Result<Response> {
    let topic = cx.tab_topic().await?;
    let (has_authorizer, mut acls) = match cx.admin().describe_acls(&AclFilter::default()).await {
        Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => (false, Vec::new()),
        acls => (true, acls?),
    };
    let matches = cx.search();
    acls.retain(|acl| matches(&acl.principal) || matches(&acl.resource_name));
    acls.retain(|acl| topic.as_ref().is_none_or(|topic| applies_to(acl, &topic.name)));
    let (rows, pager) = cx.paginate(&acls);
    cx.live_page(
        topic.as_ref().map_or("ACLs", |it| &it.name),
        &AclsPage { cx, topic: topic.clone(), has_authorizer, rows, pager },
    )
}

fn applies_to(acl: &Acl, topic: &str) -> bool {
    let name = acl.resource_name.as_str();
    let is_prefix = acl.pattern_type == AclPatternType::PREFIXED;
    acl.resource_type == AclResourceType::TOPIC
        && if is_prefix { topic.starts_with(name) } else { name == topic || name == "*" }
}

fn parse(form: &Params) -> Result<Acl> {
    let resource_type = form.parsed("resource", AclResourceType::from_name)?;
    let is_cluster = resource_type == AclResourceType::CLUSTER && !form.has("name");
    Ok(Acl {
        resource_type,
        resource_name: if is_cluster { "kafka-cluster" } else { form.required("name")? }.to_owned(),
        pattern_type: form.parsed("pattern", AclPatternType::from_name)?,
        principal: form.required("principal")?.to_owned(),
        host: form.text("host").to_owned(),
        operation: form.parsed("operation", AclOperation::from_name)?,
        permission: form.parsed("permission", AclPermission::from_name)?,
    })
}

pub(crate) async fn create(cx: &Context) -> Result<Response> {
    cx.params.required("host")?;
    let mut acl = parse(&cx.params)?;
    // The name may have been pasted after a typed `User:`.
    if let Some((kind, name)) = acl.principal.split_once(':') {
        acl.principal = format!("{}:{}", trim(kind), trim(name));
    }
    lockout::check(cx, &AccessChange { created_acls: vec![acl.clone()], ..AccessChange::default() }).await?;

    // The search brings its warning to the first page.
    let search = warning(&acl).map(|_| acl.principal.clone()).unwrap_or_default();
    single(cx.admin().create_acls(vec![acl]).await?)?;
    redirect("/acls", &[("q", &search), ("done", "Created")])
}

pub(crate) async fn delete(cx: &Context) -> Result<Response> {
    let acl = parse(&cx.params)?;
    lockout::check(cx, &AccessChange { deleted_acls: vec![acl.clone()], ..AccessChange::default() }).await?;

    if single(cx.admin().delete_acls(vec![acl.into()]).await?)?.is_empty() {
        return Err(PageError::not_found("The ACL does not exist."));
    }
    redirect("/acls", &[("done", "Deleted")])
}
