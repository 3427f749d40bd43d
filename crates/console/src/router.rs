//! Maps a request to its page. The login, CSRF and read-only checks are here, so that no page can miss one.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use milena_http::{Body, Method, Request, Response, StatusCode};
use milena_operations::batches::reserve;
use tokio::time::{Instant, timeout_at};

use crate::cluster::PAGE_TIMEOUT;
use crate::context::{Context, redirect};
use crate::error::{PageError, Result};
use crate::options::Options;
use crate::pages::{
    acls, broker, clients, configs, dead_letters, groups, login, messages, mirrors, overview, partition, produce,
    quotas, reassignments, rebalance, record, reset, schemas, topic_changes, topics, transactions, users,
};
use crate::params::Params;
use crate::place::Place;
use crate::session::Sessions;
use crate::{cookie, guard};

/// The time to render a page whose requests have timed out.
const RENDER_TIME: Duration = Duration::from_secs(1);
/// Fields that take so much count as a part of their connection.
const MAX_UNLEASED_BYTES: usize = 8 << 10;

struct Route {
    method: Method,
    path: &'static str,
    section: &'static str,
    page: fn(&Context) -> LocalBoxFuture<'_, Result<Response>>,
}

macro_rules! routes {
    ($($section:literal: $($method:ident $path:literal => $page:path),+;)+) => {
        &[$($(Route { method: Method::$method, path: $path, section: $section, page: |cx| Box::pin($page(cx)) },)+)+]
    };
}

/// Only a POST may change the cluster.
static ROUTES: &[Route] = routes! {
    "Overview": GET "/" => overview::show, GET "/broker" => broker::show, POST "/broker" => broker::alter;
    "Doctor": GET "/doctor" => overview::doctor;
    "Topics":
        GET "/topics" => topics::list, POST "/topics" => topics::create, POST "/topics/delete" => topics::delete,
        POST "/topics/empty" => topic_changes::empty, POST "/partitions" => topic_changes::add_partitions,
        GET "/partitions" => topics::partitions, GET "/partition" => partition::show,
        GET "/configs" => configs::list, POST "/configs" => configs::alter,
        GET "/topic/groups" => groups::list, GET "/topic/clients" => clients::list,
        GET "/topic/schemas" => schemas::topic::show, GET "/topic/acls" => acls::list,
        GET "/messages" => messages::list, GET "/export" => messages::export,
        GET "/record" => record::show, GET "/record/previous" => record::previous,
        GET "/dead-letters" => dead_letters::preview, POST "/dead-letters" => dead_letters::send,
        GET "/produce" => produce::form, POST "/produce" => produce::send;
    "Groups":
        GET "/groups" => groups::list, GET "/group" => groups::show, POST "/groups/delete" => groups::delete,
        GET "/reset" => reset::preview, POST "/reset" => reset::apply;
    "Clients": GET "/clients" => clients::list;
    "Schemas":
        GET "/schemas" => schemas::list, GET "/schema" => schemas::show, GET "/schemas/compare" => schemas::compare,
        GET "/schemas/register" => schemas::change::form, POST "/schemas/register" => schemas::change::submit,
        POST "/schemas/delete" => schemas::change::delete;
    "Transactions": GET "/transactions" => transactions::list, POST "/transactions/abort" => transactions::abort;
    "Reassignments":
        GET "/reassignments" => reassignments::list, GET "/rebalance" => rebalance::preview,
        POST "/rebalance" => rebalance::start, POST "/rebalance/cancel" => rebalance::cancel;
    "Mirrors": GET "/mirrors" => mirrors::list;
    "Users": GET "/users" => users::list, POST "/users" => users::set, POST "/users/delete" => users::delete;
    "ACLs": GET "/acls" => acls::list, POST "/acls" => acls::create, POST "/acls/delete" => acls::delete;
    "Quotas": GET "/quotas" => quotas::list, POST "/quotas" => quotas::set, POST "/quotas/delete" => quotas::delete;
};

macro_rules! assets {
    ($($name:literal: $content_type:literal,)+) => {
        &[$((concat!("/assets/", $name), $content_type, include_str!(concat!("../assets/", $name))),)+]
    };
}

/// Path, content type and content.
static ASSETS: &[(&str, &str, &str)] = assets! {
    "console.css": "text/css; charset=utf-8",
    "logo.svg": "image/svg+xml",
    "secret.js": "text/javascript",
    "theme.js": "text/javascript",
    "console.js": "text/javascript",
    "page.js": "text/javascript",
    "forms.js": "text/javascript",
    "keys.js": "text/javascript",
    "live.js": "text/javascript",
    "messages.js": "text/javascript",
    "times.js": "text/javascript",
};

/// Every path that has a response.
pub(crate) fn paths() -> impl Iterator<Item = &'static str> {
    ROUTES
        .iter()
        .map(|route| route.path)
        .chain(ASSETS.iter().map(|(path, ..)| *path))
        .chain(login::PATHS)
        .chain(["/logout"])
}

pub(crate) fn asset(method: &Method, path: &str) -> Option<Response> {
    let (_, content_type, content) = ASSETS.iter().find(|(asset, ..)| *asset == path)?;
    let body = Body::Held((*content).into());
    matches!(*method, Method::GET | Method::HEAD).then(|| milena_http::response(StatusCode::OK, content_type, body))
}

/// The pages of one cluster. Clones share their sessions.
#[derive(Clone)]
pub(crate) struct Router {
    options: Arc<Options>,
    sessions: Arc<Sessions>,
}

impl Router {
    pub(crate) fn new(options: Options) -> Self {
        Self { sessions: Arc::new(Sessions::new(options.write_memory().clone())), options: Arc::new(options) }
    }

    pub(crate) fn has_logins(&self) -> bool {
        !self.options.login.is_empty()
    }

    pub(crate) async fn dispatch(&self, request: &Request, place: &Place<'_>) -> Result<Response> {
        let path = place.path;
        let (method, fields) = match *request.method() {
            Method::GET | Method::HEAD => (Method::GET, request.uri().query().unwrap_or_default().as_bytes()),
            Method::POST => (Method::POST, &**request.body()),
            _ => return Err(PageError::new(StatusCode::METHOD_NOT_ALLOWED, "Use GET or POST.")),
        };
        // An ordinary page must not wait behind the records of the REST proxy.
        let _memory = match Params::memory(fields) {
            ..=MAX_UNLEASED_BYTES => None,
            bytes => Some(reserve(self.options.write_memory(), bytes).await?),
        };
        let params = Params::parse(path, fields)?;

        let deadline = Instant::now() + PAGE_TIMEOUT + RENDER_TIME;
        let session = if !self.has_logins() {
            self.sessions.shared(&self.options)?
        } else if login::PATHS.contains(&path) {
            let login =
                login::Login { options: &self.options, sessions: &self.sessions, request, place, params: &params };
            return Box::pin(login.respond(deadline)).await;
        } else if let Some(session) = self.sessions.find(cookie::get(request, &cookie::session_name(request))) {
            session
        } else {
            return login::redirect_to_form(request, path);
        };
        let route = ROUTES.iter().find(|route| route.method == method && route.path == path);
        let section = route.map_or("", |route| route.section);
        let mut view = session.cluster.view(method == Method::POST || section == "Reassignments").await;
        let stamp = self.options.stamp(request);
        view.admin = view.admin.with_handshake_id(stamp.clone());
        let read_only_note = match params.get("topic") {
            Some(topic) if section == "Topics" => view.read_only_note(topic).await,
            _ => None,
        };
        let cx = Context {
            options: Arc::clone(&self.options),
            session,
            view,
            base: place.base.clone(),
            clusters: place.clusters.clone(),
            path: path.to_owned(),
            section,
            params,
            stamp,
            read_only_note,
            cleanup: OnceLock::new(),
        };
        match timeout_at(deadline, self.run(&cx, request, route)).await.unwrap_or_else(|_| Err(PageError::timed_out()))
        {
            Err(error) if error.status == StatusCode::UNAUTHORIZED && cx.session.has_valid_token() => {
                let message = format!("A broker may not have the identity provider's new key yet. Try again. {error}");
                cx.error_page(&PageError::new(StatusCode::BAD_GATEWAY, message))
            }
            // The credentials have been changed or deleted.
            Err(error) if error.status == StatusCode::UNAUTHORIZED && cx.session.user.is_some() => {
                self.sessions.remove(&cx.session);
                redirect("/login", &[])
            }
            Err(error) if method == Method::POST && error.is_outage() => {
                cx.error_page(&PageError::new(error.status, format!("The change may still take effect. {error}")))
            }
            Err(error) => cx.error_page(&error),
            response => response,
        }
    }

    async fn run(&self, cx: &Context, request: &Request, route: Option<&Route>) -> Result<Response> {
        let page = route.map(|route| route.page).ok_or_else(|| PageError::not_found("There is no such page."));
        let page = cx.session.check_login().and(page);
        if request.method() != Method::POST {
            return page?(cx).await;
        }
        guard::check_form(request, &self.options.hosts, &cx.session.csrf, cx.params.text("csrf"))?;
        if cx.path == "/logout" && cx.session.user.is_some() {
            return self.log_out(cx);
        }
        if self.options.read_only {
            self.options.audit.iter().for_each(|audit| audit.denied(request, cx.session.user.as_deref()));
            return Err(PageError::forbidden("This console is read-only."));
        }
        let response = page?(cx).await;
        cx.session.cluster.invalidate();
        response
    }

    fn log_out(&self, cx: &Context) -> Result<Response> {
        self.sessions.remove(&cx.session);
        let Some(grant) = &cx.session.grant else { return redirect("/login", &[]) };

        grant.revoke_when_dropped();
        if let Some(id_token) = grant.id_token() {
            self.sessions.logouts.insert(cx.session.id.clone(), id_token);
        }
        redirect("/login", &[("out", "1")])
    }
}
