//! The subjects of the schema registry: their list, a version, and a comparison of two.

pub(crate) mod change;
pub(crate) mod topic;

use std::time::{Duration, Instant};

use askama::Template;
use milena_http::{Response, StatusCode};
use milena_schema::{DiffLine, RegistryClient, SchemaError, Setting, SubjectFilter, SubjectVersion, diff, found};

use crate::audit::stamped;
use crate::context::{Context, Pager, download};
use crate::direction;
use crate::error::{PageError, Result};
use crate::records::fetch::blocking;
use crate::records::payload::{Detail, Format, Payload};

/// Each row of the list takes a request. After this time, the other rows show only their names.
const ROWS_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_DIFF_LINES: usize = 5000;

#[derive(Template)]
#[template(path = "schemas.html")]
struct SubjectsPage<'a> {
    cx: &'a Context,
    rows: Vec<SubjectRow>,
    pager: Pager,
    acls_may_hide: bool,
}

struct SubjectRow {
    name: String,
    is_deleted: bool,
    latest: Option<SubjectVersion>,
}

#[derive(Template)]
#[template(path = "schema.html")]
struct VersionPage<'a> {
    cx: &'a Context,
    shown: &'a SubjectVersion,
    text: Payload,
    history: History,
    /// `None` if the user may not read it.
    level: Option<String>,
}

#[derive(Template)]
#[template(path = "schema_diff.html")]
struct DiffPage<'a> {
    cx: &'a Context,
    subject: &'a str,
    /// The name of each side's field, and its version.
    sides: [(&'static str, u32); 2],
    history: History,
    hunks: Vec<Vec<DiffLine>>,
    is_cut: bool,
}

/// The ascending version numbers of a subject.
struct History {
    all: Vec<u32>,
    live: Vec<u32>,
}

impl History {
    fn load(registry: &RegistryClient, subject: &str) -> Result<Self, SchemaError> {
        let all = registry.versions(subject, true)?;
        Ok(Self { all, live: found(registry.versions(subject, false))?.unwrap_or_default() })
    }

    fn latest(&self) -> Option<u32> {
        self.live.last().or(self.all.last()).copied()
    }

    fn is_deleted(&self, version: &u32) -> bool {
        self.live.binary_search(version).is_err()
    }
}

/// Runs requests with the session's own client.
async fn with_registry<T: Send + 'static>(
    cx: &Context,
    work: impl FnOnce(&RegistryClient) -> Result<T, SchemaError> + Send + 'static,
) -> Result<T> {
    let registry = cx.session.registry.clone().ok_or_else(|| PageError::not_found("No schema registry is set."))?;
    let registry = stamped(registry, cx.stamp.as_deref());
    blocking(move || work(&registry).map_err(page_error)).await
}

fn page_error(error: SchemaError) -> PageError {
    match error {
        SchemaError::NotFound(_) => PageError::not_found(error),
        SchemaError::Unavailable(_) => PageError::new(StatusCode::FAILED_DEPENDENCY, error),
        _ => PageError::invalid(error),
    }
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    if cx.session.registry.is_none() {
        return cx.page(
            "Schemas",
            &SubjectsPage { cx, rows: Vec::new(), pager: cx.paginate::<()>(&[]).1, acls_may_hide: false },
        );
    }
    let subjects = |filter| with_registry(cx, move |registry| registry.subjects(filter));
    let live = subjects(SubjectFilter::Live).await?;
    let mut names = if cx.params.has("deleted") { subjects(SubjectFilter::Deleted).await? } else { live.clone() };
    let matches = cx.search();
    names.retain(|name| matches(name));
    let (names, pager) = cx.paginate(&names);
    let names = names.to_vec();
    let rows = with_registry(cx, move |registry| {
        let started = Instant::now();
        let row = |name: String| {
            let is_deleted = live.binary_search(&name).is_err();
            let latest = (!is_deleted && started.elapsed() < ROWS_TIMEOUT).then(|| registry.version(&name, None));
            SubjectRow { name, is_deleted, latest: latest.and_then(Result::ok) }
        };
        Ok(names.into_iter().map(row).collect())
    });
    let rows: Vec<_> = rows.await?;

    let has_own_login = cx.session.registry.as_ref().is_some_and(|registry| registry.inherits_login());
    let acls_may_hide = rows.is_empty() && has_own_login && cx.cluster().acls_may_hide().await;
    cx.page("Schemas", &SubjectsPage { cx, rows, pager, acls_may_hide })
}

/// A version by its subject and number, or by the id or the GUID in a record.
pub(crate) async fn show(cx: &Context) -> Result<Response> {
    let id = cx.params.number("id")?;
    let guid = cx.params.get("guid").map(str::to_owned);
    let version: Option<u32> = cx.params.number("version")?;
    let subject =
        if id.is_some() || guid.is_some() { cx.params.text("subject") } else { cx.params.required("subject")? };
    let subject = subject.to_owned();
    let loaded = with_registry(cx, move |registry| {
        let shown = match (id, guid, version) {
            (Some(id), ..) => registry.version_with_id(id, &subject)?,
            (_, Some(guid), _) => registry.version_with_guid(&guid)?,
            (.., Some(_)) => registry.version(&subject, version)?,
            _ => registry.version(&subject, History::load(registry, &subject)?.latest())?,
        };
        let history = match History::load(registry, &shown.subject) {
            // A user may read a referenced version without the rest of its subject.
            Err(SchemaError::Rejected(_)) => History { all: vec![shown.version], live: vec![shown.version] },
            history => history?,
        };
        let config = registry.setting(Setting::Config, Some(&shown.subject), true).unwrap_or_default();
        Ok((shown, history, config["compatibility"].as_str().map(str::to_owned)))
    });
    let (shown, history, level) = loaded.await?;
    if cx.params.has("raw") {
        let extension = match &*shown.definition.schema_type {
            "AVRO" => "avsc",
            "PROTOBUF" => "proto",
            _ => "json",
        };
        let name = format!("schema-{}.{extension}", shown.id);
        return download(&name, "application/octet-stream", direction::escape(&shown.definition.text).into());
    }
    let text = Payload::new(Some(shown.definition.text.as_bytes()), Format::Auto, Detail::Full);
    cx.page(&shown.subject, &VersionPage { cx, shown: &shown, text, history, level })
}

pub(crate) async fn compare(cx: &Context) -> Result<Response> {
    let subject = cx.params.required("subject")?;
    let old: Option<u32> = cx.params.number("old")?;
    let new: Option<u32> = cx.params.number("new")?;
    let name = subject.to_owned();
    let loaded = with_registry(cx, move |registry| {
        let history = History::load(registry, &name)?;
        let new = registry.version(&name, new.or(history.latest()))?;
        let previous = history.all.iter().copied().rfind(|version| *version < new.version);
        let old = registry.version(&name, old.or(previous).or(Some(new.version)))?;
        let hunks = diff(&old.definition.listing(), &new.definition.listing());
        Ok((history, [("old", old.version), ("new", new.version)], hunks))
    });
    let (history, sides, mut hunks) = loaded.await?;
    let is_cut = hunks.iter().map(Vec::len).sum::<usize>() > MAX_DIFF_LINES;
    let mut budget = MAX_DIFF_LINES;
    hunks.retain_mut(|hunk| {
        hunk.truncate(budget);
        budget -= hunk.len();
        !hunk.is_empty()
    });
    cx.page(subject, &DiffPage { cx, subject, sides, history, hunks, is_cut })
}
