//! The paths of an HTTP listener: `/metrics`, `/livez`, `/readyz`, and the console on all others.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bytes::Bytes;
use milena::services::collect_metrics;
use milena_http::{Body, Handler, Method, Request, Response, StatusCode, header, response, text};
use milena_metrics::{CONTENT_TYPE, Exposition};
use milena_node::Monitor;
use milena_runtime::{Env, ThreadPool};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{anonymous, process, strimzi};

/// Limit on the scrapes that are being collected or sent, because each can take many megabytes.
const MAX_SCRAPES: usize = 4;

/// What one listener serves.
pub(super) struct Routes {
    /// Empty if it has no metrics.
    monitors: Vec<Monitor>,
    /// Whether the metrics omit the series that name topics, groups, users or clients.
    hides_names: bool,
    /// Filled once the node is ready.
    console: Option<Arc<OnceLock<Handler>>>,
    /// On loopback, the names that a scrape's `Host` header may have. Any web page could reach it by DNS rebinding.
    hosts: Option<Vec<String>>,
    scrapes: Arc<Semaphore>,
    collectors: ThreadPool,
    /// In seconds since 1970.
    started: i64,
}

/// A response body that counts as a scrape until it is sent.
struct Scrape {
    text: String,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Scrape {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl Routes {
    pub(super) fn handler(
        monitors: Vec<Monitor>,
        hides_names: bool,
        console: Option<Arc<OnceLock<Handler>>>,
        hosts: Option<Vec<String>>,
    ) -> Handler {
        let (scrapes, started) = (Arc::new(Semaphore::new(MAX_SCRAPES)), jiff::Timestamp::now().as_second());
        let collectors = Env::real().pool("scrape", MAX_SCRAPES).resident();
        let routes = Arc::new(Self { monitors, hides_names, console, hosts, scrapes, collectors, started });
        Arc::new(move |request| Box::pin(Arc::clone(&routes).handle(request)))
    }

    async fn handle(self: Arc<Self>, request: Request) -> Response {
        let path = request.uri().path();
        if self.monitors.is_empty() || !["/metrics", "/livez", "/readyz"].contains(&path) {
            return match self.console.as_deref().map(OnceLock::get) {
                Some(Some(console)) => console(request).await,
                Some(None) => text(StatusCode::SERVICE_UNAVAILABLE, "the node is starting\n"),
                None => text(StatusCode::NOT_FOUND, "the paths are /metrics, /livez and /readyz\n"),
            };
        }
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            let mut rejection = text(StatusCode::METHOD_NOT_ALLOWED, "use GET\n");
            rejection.headers_mut().insert(header::ALLOW, header::HeaderValue::from_static("GET, HEAD"));
            return rejection;
        }
        match (path, request.uri().query().unwrap_or_default()) {
            ("/livez", _) => text(StatusCode::OK, "ok\n"),
            ("/readyz", "") => self.readiness(false),
            ("/readyz", "replicas=in-sync") => self.readiness(true),
            ("/readyz", _) => text(StatusCode::BAD_REQUEST, "the only query is replicas=in-sync\n"),
            _ if !self.allows_host(&request) => {
                text(StatusCode::FORBIDDEN, "add this host name to milena.console.allowed.hosts\n")
            }
            _ => match self.scrape().await {
                Ok(scrape) => response(StatusCode::OK, CONTENT_TYPE, Body::Held(Bytes::from_owner(scrape))),
                Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
            },
        }
    }

    fn allows_host(&self, request: &Request) -> bool {
        // Browsers always send the header.
        !request.headers().contains_key(header::HOST)
            || self.hosts.as_ref().is_none_or(|allowed| milena_http::is_allowed_host(request, allowed))
    }

    fn readiness(&self, in_sync: bool) -> Response {
        let reason = |node: &Monitor| Some(format!("node {}: {}\n", node.node_id(), node.unready_reason(in_sync)?));
        let reasons: String = self.monitors.iter().filter_map(reason).collect();
        if reasons.is_empty() { text(StatusCode::OK, "ok\n") } else { text(StatusCode::SERVICE_UNAVAILABLE, reasons) }
    }

    /// Collects on another thread, so that a lock or a slow disk cannot fail the probes.
    async fn scrape(self: Arc<Self>) -> io::Result<Scrape> {
        let _permit = Arc::clone(&self.scrapes).acquire_owned().await.expect("the semaphore is never closed");
        let collectors = self.collectors.clone();
        let scrape = collectors.call(move || Ok(Scrape { text: self.collect()?, _permit })).await;
        scrape.ok_or_else(|| io::Error::other("a collector has panicked"))?
    }

    fn collect(&self) -> io::Result<String> {
        let mut out = Exposition::new(Instant::now());
        process::collect(self.started, &mut out);
        collect_metrics(&self.monitors, &mut out)?;
        out.add_aliases(strimzi::aliases);

        let text = out.finish();
        Ok(if self.hides_names { anonymous::filter(&text) } else { text })
    }
}
