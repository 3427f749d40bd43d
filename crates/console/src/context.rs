//! A request as a page sees it, and the responses that a page can give.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use askama::filters::HtmlSafe;
use askama::{DynTemplate, Template};
use milena_client::{Admin, Client, Topic};
use milena_http::header::{self, HeaderValue};
use milena_http::{Body, Response, StatusCode};
use milena_operations::configs::Cleanup;

use crate::cluster::ClusterView;
use crate::direction;
use crate::error::{PageError, Result};
use crate::figures::Figure;
use crate::history::{Points, Sample};
use crate::internal_topics;
use crate::options::Options;
use crate::params::{Params, url};
use crate::place::ClusterLink;
use crate::session::Session;
use crate::status::Status;

pub(crate) const PAGE_ROWS: usize = 50;

/// The navigation: path, name and shortcut key.
const SECTIONS: [(&str, &str, char); 12] = [
    ("/", "Overview", 'o'),
    ("/topics", "Topics", 't'),
    ("/groups", "Groups", 'c'),
    ("/clients", "Clients", 'i'),
    ("/schemas", "Schemas", 's'),
    ("/transactions", "Transactions", 'x'),
    ("/reassignments", "Reassignments", 'r'),
    ("/mirrors", "Mirrors", 'm'),
    ("/doctor", "Doctor", 'd'),
    ("/users", "Users", 'u'),
    ("/acls", "ACLs", 'a'),
    ("/quotas", "Quotas", 'q'),
];

/// The values of `done`, which confirms a change after a redirect. A link cannot inject other text.
const CONFIRMATIONS: &[&str] =
    &["Aborted", "Created", "Deleted", "Saved", "Produced", "Offsets reset", "Emptied", "Partitions added", "Started"];

pub(crate) struct Context {
    pub(crate) options: Arc<Options>,
    pub(crate) session: Arc<Session>,
    pub(crate) view: ClusterView,
    /// What precedes every path in the browser. Templates add it to each URL, and the console to each redirect.
    pub(crate) base: String,
    pub(crate) clusters: Vec<ClusterLink>,
    pub(crate) path: String,
    /// The name of the navigation entry that the page belongs to.
    pub(crate) section: &'static str,
    /// The query string, or the form of a POST.
    pub(crate) params: Params,
    /// See [`Audit::stamp`](crate::Audit::stamp).
    pub(crate) stamp: Option<String>,
    /// Why the topic that the request names takes no writes.
    pub(crate) read_only_note: Option<String>,
    /// That topic's protection, as far as the user may read it. It comes with the [topic](Self::topic).
    pub(crate) cleanup: OnceLock<Cleanup>,
}

#[derive(Template)]
#[template(path = "layout.html")]
struct Layout<'a> {
    cx: &'a Context,
    base: &'a str,
    clusters: &'a [ClusterLink],
    title: &'a str,
    /// The output of another template.
    content: String,
    is_live: bool,
    done: Option<&'a str>,
}

#[derive(Template)]
#[template(path = "error.html")]
struct ErrorPage<'a> {
    title: &'a str,
    error: &'a PageError,
}

/// The links to the other pages of a list.
#[derive(Template)]
#[template(path = "parts/pager.html")]
pub(crate) struct Pager {
    base: String,
    first: usize,
    last: usize,
    pub(crate) total: usize,
    previous: Option<String>,
    next: Option<String>,
}

impl HtmlSafe for Pager {}

impl Context {
    pub(crate) fn cluster(&self) -> &ClusterView {
        &self.view
    }

    pub(crate) fn status(&self) -> &Status {
        &self.view.status
    }

    pub(crate) fn admin(&self) -> &Admin {
        &self.cluster().admin
    }

    pub(crate) fn client(&self) -> &Client {
        self.admin().client()
    }

    pub(crate) fn can_write(&self) -> bool {
        !self.options.read_only
    }

    pub(crate) fn can_change(&self, topic: &Topic) -> bool {
        self.can_write() && !topic.is_internal && !internal_topics::contains(&topic.name)
    }

    /// A visitor with a login must not make changes with credentials that all visitors share.
    pub(crate) fn can_write_schemas(&self) -> bool {
        self.can_write()
            && self.session.registry.as_ref().is_some_and(|it| self.session.user.is_none() || it.inherits_login())
    }

    /// The user's name in ACLs, if it is certain. Only a node knows which claim of a token the brokers use.
    pub(crate) fn acl_user(&self) -> Option<&str> {
        self.session.user.as_deref().filter(|_| self.session.grant.is_none() || self.options.node.is_some())
    }

    /// The topic that the request names.
    pub(crate) async fn topic(&self) -> Result<Arc<Topic>> {
        let name = self.params.required("topic")?;
        let topic = self.client().topic(name, false).await.map_err(PageError::from);
        let topic = topic.map_err(|error| PageError::new(error.status, format!("Topic {name}: {error}")))?;

        if self.cleanup.get().is_none() {
            let cleanup = self.view.cleanups(&[name.to_owned()]).await.remove(name).unwrap_or_default();
            self.cleanup.get_or_init(|| cleanup);
        }
        Ok(topic)
    }

    /// Whether a policy refuses the deletion of that topic.
    pub(crate) fn is_protected(&self) -> bool {
        self.cleanup.get().is_some_and(|cleanup| cleanup.is_protected)
    }

    /// Whether one refuses the deletion of its records.
    pub(crate) fn keeps_records(&self) -> bool {
        self.cleanup.get().is_some_and(|cleanup| cleanup.keeps_records)
    }

    /// The topic whose tab this page is. The same page can also stand alone.
    pub(crate) async fn tab_topic(&self) -> Result<Option<Arc<Topic>>> {
        if self.section == "Topics" { self.topic().await.map(Some) } else { Ok(None) }
    }

    /// Adds a sample, if there is one, to a series of the session and returns the series.
    pub(crate) fn record(&self, key: &[&str], sample: Option<Sample>) -> Points {
        let record = |sample| self.session.history.lock().record(key.join("\0"), sample, Instant::now());
        sample.map(record).unwrap_or_default()
    }

    /// Tests texts against the search box, ignoring case.
    pub(crate) fn search(&self) -> impl Fn(&str) -> bool {
        let wanted = self.params.text("q").to_lowercase();
        move |text| wanted.is_empty() || text.to_lowercase().contains(&wanted)
    }

    /// The first page of this URL, with one field replaced.
    pub(crate) fn link(&self, name: &str, value: impl Display) -> String {
        self.link_to(&self.path, name, &value.to_string())
    }

    pub(crate) fn link_to(&self, path: &str, name: &str, value: &str) -> String {
        let kept = self.params.pairs().filter(|(key, _)| ![name, "page", "at", "after", "done"].contains(key));
        url(path, &kept.chain([(name, value)]).collect::<Vec<_>>())
    }

    /// The rows of the requested page.
    pub(crate) fn paginate<'r, T>(&self, rows: &'r [T]) -> (&'r [T], Pager) {
        let pager = self.pager(rows.len());
        (&rows[pager.first - 1..pager.last], pager)
    }

    fn pager(&self, total: usize) -> Pager {
        let pages = total.div_ceil(PAGE_ROWS).max(1);
        let page = self.params.text("page").parse().unwrap_or(1).clamp(1, pages);
        let link = |page| (1..=pages).contains(&page).then(|| self.link("page", page));
        let first = (page - 1) * PAGE_ROWS + 1;
        let last = total.min(page * PAGE_ROWS);
        Pager { base: self.base.clone(), first, last, total, previous: link(page - 1), next: link(page + 1) }
    }

    pub(crate) fn page(&self, title: &str, content: &dyn DynTemplate) -> Result<Response> {
        self.render(StatusCode::OK, title, content, false)
    }

    /// A page that the browser keeps up to date.
    pub(crate) fn live_page(&self, title: &str, content: &dyn DynTemplate) -> Result<Response> {
        self.render(StatusCode::OK, title, content, true)
    }

    pub(crate) fn error_page(&self, error: &PageError) -> Result<Response> {
        let title = match error.status {
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::FORBIDDEN | StatusCode::UNAUTHORIZED => "Not allowed",
            _ if error.is_outage() => "The cluster is unavailable",
            _ => "The request failed",
        };
        self.render(error.status, title, &ErrorPage { title, error }, false)
    }

    fn render(&self, status: StatusCode, title: &str, content: &dyn DynTemplate, is_live: bool) -> Result<Response> {
        let done = self.params.get("done").filter(|done| CONFIRMATIONS.contains(done));
        html(
            status,
            &Layout {
                cx: self,
                base: &self.base,
                clusters: &self.clusters,
                title,
                content: content.dyn_render()?,
                is_live,
                done,
            },
        )
    }
}

pub(crate) fn html(status: StatusCode, document: &dyn DynTemplate) -> Result<Response> {
    Ok(milena_http::response(status, "text/html; charset=utf-8", direction::escape_page(document.dyn_render()?)))
}

pub(crate) fn redirect(path: &str, fields: &[(&str, &str)]) -> Result<Response> {
    with_header(milena_http::text(StatusCode::SEE_OTHER, ""), header::LOCATION, &url(path, fields))
}

pub(crate) fn download(name: &str, content_type: &'static str, body: Body) -> Result<Response> {
    let mut response = milena_http::response(StatusCode::OK, content_type, body);
    // nginx would hold back the first lines, and spool the rest to its disk.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    with_header(response, header::CONTENT_DISPOSITION, &format!("attachment; filename={name:?}"))
}

pub(crate) fn with_header(mut response: Response, name: header::HeaderName, value: &str) -> Result<Response> {
    response.headers_mut().insert(name, HeaderValue::from_str(value).map_err(PageError::internal)?);
    Ok(response)
}
