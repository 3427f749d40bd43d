//! Checks every request, passes it to its route, and lets the last ones finish at a shutdown.

use std::sync::Arc;
use std::time::Duration;

use milena_http::{Method, Request, Response, ResponseFuture, StatusCode, header};
use parking_lot::{Condvar, Mutex};

use crate::describe::{self, find, find_partition};
use crate::error::{Code, Result, respond};
use crate::logins::Logins;
use crate::resources::Workers;
use crate::route::Route;
use crate::{Metrics, Options, produce, read};

/// Every request is answered within this time.
const TIMEOUT: Duration = Duration::from_secs(30);
/// One thread parses large bodies, so that a flood leaves the other cores to the broker.
const PARSERS: usize = 1;
/// These also wait for the registry.
const ENCODERS: usize = 2;

/// Serves the requests of one listener.
pub struct Proxy {
    pub(crate) options: Options,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) parsers: Workers,
    pub(crate) encoders: Workers,
    logins: Logins,
    activity: Mutex<Activity>,
    is_idle: Condvar,
}

#[derive(Default)]
struct Activity {
    in_progress: usize,
    is_stopping: bool,
}

/// Keeps a shutdown waiting.
pub(crate) struct InProgress(Arc<Proxy>);

impl Drop for InProgress {
    fn drop(&mut self) {
        let mut activity = self.0.activity.lock();
        activity.in_progress -= 1;
        if activity.in_progress == 0 {
            self.0.is_idle.notify_all();
        }
    }
}

/// The limits of the proxy's listener, and its responses to the requests that exceed them.
pub fn server_options(metrics: &Arc<Metrics>) -> milena_http::Options {
    let defaults = milena_http::Options::default();
    let (metrics, max_body_bytes) = (Arc::clone(metrics), defaults.max_body_bytes);
    let error_response = move |status: StatusCode| {
        let error = match status {
            StatusCode::PAYLOAD_TOO_LARGE => {
                Code::TOO_LARGE.because(format!("The body is larger than {max_body_bytes} bytes."))
            }
            StatusCode::GATEWAY_TIMEOUT => {
                Code::UNAVAILABLE.because("The request has timed out. Its records may be written.")
            }
            StatusCode::SERVICE_UNAVAILABLE => Code::UNAVAILABLE.because("The node is starting or overloaded."),
            _ => Code(status.as_u16().into()).because(status.canonical_reason().unwrap_or_default()),
        };
        metrics.responded(error.code.status());
        error.response()
    };
    milena_http::Options {
        handler_timeout: TIMEOUT,
        refuses_when_full: true,
        error_response: Arc::new(error_response),
        ..defaults
    }
}

impl Proxy {
    /// It connects to the cluster at its first request.
    pub fn new(options: Options, metrics: Arc<Metrics>) -> Arc<Self> {
        Arc::new(Self {
            options,
            logins: Logins::new(Arc::clone(&metrics)),
            metrics,
            parsers: Workers::new(PARSERS),
            encoders: Workers::new(ENCODERS),
            activity: Mutex::default(),
            is_idle: Condvar::new(),
        })
    }

    /// Must be called on the thread of an HTTP server.
    pub fn handle(self: Arc<Self>, request: Request) -> ResponseFuture {
        Box::pin(async move {
            let response = self.serve(&request).await.unwrap_or_else(|error| error.response());
            self.metrics.responded(response.status());
            response
        })
    }

    /// Refuses new requests, and blocks until the others have ended.
    pub fn drain(&self) {
        let mut activity = self.activity.lock();
        activity.is_stopping = true;
        self.is_idle.wait_while_for(&mut activity, |activity| activity.in_progress > 0, TIMEOUT);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.activity.lock().is_stopping
    }

    pub(crate) fn begin(self: &Arc<Self>) -> InProgress {
        self.activity.lock().in_progress += 1;
        InProgress(Arc::clone(self))
    }

    async fn serve(self: &Arc<Self>, request: &Request) -> Result<Response> {
        let _in_progress = self.begin();
        if self.is_stopping() {
            return Err(Code::UNAVAILABLE.because("The node is stopping."));
        }
        self.check_site(request)?;
        let login = self.logins.of(request, &self.options).await?;

        let topic = async |name| Box::pin(find(&login.client, name, false)).await;
        let described = match Route::of(request.method(), request.uri().path())? {
            Route::Produce(topic, partition) => {
                return produce::records(self, login, request, (topic, partition)).await;
            }
            Route::ProduceRaw(topic) => return produce::raw(self, login, request, topic).await,
            Route::Read(topic, index) => return Box::pin(read::records(self, &login, request, topic, index)).await,
            Route::Brokers => Box::pin(describe::brokers(&login.client)).await?,
            Route::Topics => Box::pin(describe::topics(&login.reader)).await?,
            Route::Topic(name) => describe::topic(&*topic(name).await?),
            Route::Partitions(name) => describe::partitions(&*topic(name).await?),
            Route::Partition(name, index) => describe::partition(find_partition(&*topic(name).await?, index)?),
        };
        let text = format!("{described}\n").into_bytes();
        Ok(respond(StatusCode::OK, self.metrics.budget.reserve(text.len())?.hold(text)))
    }

    /// Any web page can have a browser post `text/plain` to this port, or point its own name at this address.
    fn check_site(&self, request: &Request) -> Result<()> {
        // Browsers always send the header.
        let hosts = self.options.hosts.as_ref().filter(|_| request.headers().contains_key(header::HOST));
        if hosts.is_some_and(|allowed| !milena_http::is_allowed_host(request, allowed)) {
            let (name, _) = milena_http::host(request);
            return Err(
                Code::FOREIGN_SITE.because(format!("Add the host name {name} to milena.console.allowed.hosts."))
            );
        }

        let is_typed =
            request.method() == Method::GET && request.headers().get("sec-fetch-site").is_some_and(|it| it == "none");
        if !is_typed && !milena_http::is_same_origin(request) {
            return Err(Code::FOREIGN_SITE.because("A page of another web site cannot use this listener."));
        }
        Ok(())
    }
}
