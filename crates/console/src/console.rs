//! The entry of every request: checks its host and its token, and passes it to the router of its cluster.

use std::sync::Arc;

use askama::Template;
use milena_http::{Request, Response, StatusCode, header};
use tokio::sync::Mutex;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use crate::access_token::AccessToken;
use crate::cluster::PAGE_TIMEOUT;
use crate::context::{html, with_header};
use crate::direction;
use crate::error::{PageError, Result};
use crate::guard;
use crate::options::Options;
use crate::place::{CLUSTERS, ClusterLink, Place};
use crate::prefix::PathPrefix;
use crate::router::{self, Router};
use crate::secret_path;

/// Returns a cluster's settings at its first request, and may block. After an error, the next request calls it again.
pub type Connect = Arc<dyn Fn() -> Result<Options, milena_client::Error> + Send + Sync>;

/// A web console. Clones share their sessions.
#[derive(Clone)]
pub struct Console(Arc<Shared>);

struct Shared {
    prefix: PathPrefix,
    hosts: Vec<String>,
    token: Option<AccessToken>,
    /// The cluster at the root, if there are no named ones.
    only: Option<Router>,
    named: Vec<NamedCluster>,
}

struct NamedCluster {
    name: String,
    connect: Connect,
    state: Mutex<State>,
}

enum State {
    Unconnected,
    /// Outlasts a request that times out, so that a cluster never has more than one thread.
    Connecting(JoinHandle<Result<Options, milena_client::Error>>),
    Connected(Router),
}

#[derive(Template)]
#[template(path = "clusters.html")]
struct ClustersPage<'a> {
    base: &'a str,
    clusters: &'a [ClusterLink],
    error: Option<PageError>,
}

impl Console {
    /// Creates a console for one cluster. It connects at the first request. With `needs_token`, it serves only the
    /// visitors who have opened its [`token_url`](Self::token_url).
    pub fn new(options: Options, prefix: PathPrefix, needs_token: bool) -> Self {
        let hosts = options.hosts.clone();
        let token = needs_token.then(AccessToken::random);
        Self(Arc::new(Shared { prefix, hosts, token, only: Some(Router::new(options)), named: Vec::new() }))
    }

    /// Creates a console for named clusters, each with its own logins and CSRF tokens. `hosts` are as in [`Options`].
    /// One token covers all clusters.
    pub fn with_clusters(
        clusters: Vec<(String, Connect)>,
        hosts: Vec<String>,
        prefix: PathPrefix,
        needs_token: bool,
    ) -> Self {
        let token = needs_token.then(AccessToken::random);
        let named = |(name, connect)| NamedCluster { name, connect, state: Mutex::new(State::Unconnected) };
        Self(Arc::new(Shared { prefix, hosts, token, only: None, named: clusters.into_iter().map(named).collect() }))
    }

    /// The secret URL of a console that needs a token. `url` is the console's own, with its prefix.
    pub fn token_url(&self, url: &str) -> Option<String> {
        self.0.token.as_ref().map(|token| token.url(url))
    }

    /// Responds to a request. Must run in a `LocalSet`, as the handlers of a [`milena_http::Server`] do.
    pub fn handle(&self, request: Request) -> milena_http::ResponseFuture {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let result = shared.respond(&request).await;
            let mut response =
                result.unwrap_or_else(|error| milena_http::text(error.status, direction::escape(&error.to_string())));
            guard::add_headers(&mut response);
            response
        })
    }
}

impl Shared {
    async fn respond(&self, request: &Request) -> Result<Response> {
        guard::check_host(request, &self.hosts)?;
        let prefix = self.prefix(request)?;
        let names = self.named.iter().map(|cluster| cluster.name.as_str());
        let place = Place::new(prefix.as_str(), prefix.strip(request.uri().path()), names);
        if let Some(asset) = router::asset(request.method(), place.path) {
            return Ok(asset);
        }

        let lacks_secret = prefix.as_str().is_empty() && secret_path::is_needed(request);
        if lacks_secret && self.token.is_some() {
            return secret_path::entry_page();
        }

        // Only those responses precede this check. They are part of the binary, and have no data.
        match self.token.as_ref().map_or(Ok(None), |token| token.check(request, &prefix, &self.hosts)) {
            Ok(None) => {}
            Ok(Some(redirect)) => return Ok(redirect),
            Err(error) if secret_path::is_needed(request) => return secret_path::denial_page(prefix.as_str(), error),
            Err(error) => return Err(error),
        }

        let router = match (&self.only, place.clusters.iter().position(|cluster| cluster.is_current)) {
            (Some(router), _) => router.clone(),
            (None, Some(index)) => match self.named[index].router().await {
                Ok(router) => router,
                Err(error) => return list_clusters(&place, Some(error)),
            },
            (None, None) if matches!(place.path.trim_end_matches('/'), "" | CLUSTERS) => {
                return list_clusters(&place, None);
            }
            (None, None) => {
                return list_clusters(&place, Some(PageError::not_found("The address names none of these clusters.")));
            }
        };
        if lacks_secret && router.has_logins() {
            return secret_path::entry_page();
        }

        let response = router.dispatch(request, &place).await?;
        let target = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
        match target.filter(|url| url.starts_with('/')).map(|path| format!("{}{path}", place.base)) {
            Some(target) => with_header(response, header::LOCATION, &target),
            None => Ok(response),
        }
    }

    /// The header needs no trust: another site cannot make a browser send it, and no response is cached.
    fn prefix(&self, request: &Request) -> Result<PathPrefix> {
        if !self.prefix.as_str().is_empty() {
            return Ok(self.prefix.clone());
        }
        let secret = || secret_path::split(request.uri().path()).0;
        let text = guard::header_text(request, "x-forwarded-prefix")
            .filter(|it| !matches!(*it, "" | "/"))
            .unwrap_or_else(secret);
        text.parse().map_err(|error| PageError::invalid(format!("X-Forwarded-Prefix: {error}")))
    }
}

impl NamedCluster {
    async fn router(&self) -> Result<Router> {
        let connected = timeout(PAGE_TIMEOUT, self.connect()).await.unwrap_or_else(|_| Err(PageError::timed_out()));
        connected
            .map_err(|error| PageError::new(StatusCode::BAD_GATEWAY, format!("{} is unavailable: {error}", self.name)))
    }

    async fn connect(&self) -> Result<Router> {
        let mut state = self.state.lock().await;
        let mut is_old = matches!(&*state, State::Connecting(task) if task.is_finished());
        loop {
            match &mut *state {
                State::Unconnected => {
                    let connect = Arc::clone(&self.connect);
                    *state = State::Connecting(spawn_blocking(move || connect()));
                }
                State::Connecting(task) => {
                    let result = task.await;
                    *state = State::Unconnected;
                    match result.map_err(PageError::internal)? {
                        Ok(options) => *state = State::Connected(Router::new(options)),
                        // The cluster may have returned since then.
                        Err(_) if std::mem::take(&mut is_old) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
                State::Connected(router) => return Ok(router.clone()),
            }
        }
    }
}

fn list_clusters(place: &Place<'_>, error: Option<PageError>) -> Result<Response> {
    let status = error.as_ref().map_or(StatusCode::OK, |error| error.status);
    html(status, &ClustersPage { base: &place.base, clusters: &place.clusters, error })
}
