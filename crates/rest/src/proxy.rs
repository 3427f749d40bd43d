//! Checks every request, and passes it to its route.

use std::sync::Arc;

use milena_http::{Method, Request, Response, ResponseFuture, StatusCode, header};
use milena_memory::Use;
use tokio::time::Instant;

use crate::describe::{self, find, find_partition};
use crate::error::{Code, Result, respond};
use crate::logins::Logins;
use crate::route::Route;
use crate::shared::{Call, Shared, TIMEOUT};
use crate::{Metrics, Options, produce, read};

/// Serves the requests of one listener.
pub struct Proxy {
    shared: Arc<Shared>,
    logins: Logins,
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
            StatusCode::SERVICE_UNAVAILABLE => {
                Code::UNAVAILABLE.because("The node is starting, or its memory for HTTP is full.")
            }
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
    /// A proxy that connects to the cluster at its first request.
    pub fn new(options: Options, metrics: Arc<Metrics>) -> Arc<Self> {
        let logins = Logins::new(options.memory.share(Use::HttpWrites).clone(), Arc::clone(&metrics));
        Arc::new(Self { logins, shared: Shared::new(options, metrics) })
    }

    /// Must be called on the thread of an HTTP server.
    pub fn handle(self: Arc<Self>, request: Request) -> ResponseFuture {
        Box::pin(async move {
            let response = self.serve(&request).await.unwrap_or_else(|error| error.response());
            self.shared.metrics.responded(response.status());
            response
        })
    }

    /// Refuses new requests, and blocks until the others have ended.
    pub fn drain(&self) {
        self.shared.drain();
    }

    async fn serve(&self, request: &Request) -> Result<Response> {
        let (_in_progress, received) = (self.shared.begin(), Instant::now());
        if self.shared.is_stopping() {
            return Err(Code::UNAVAILABLE.because("The node is stopping."));
        }
        self.check_site(request)?;
        let login = self.logins.of(request, &self.shared.options).await?;

        let call = Call { shared: &self.shared, login: &login, request, received };
        let response = route(&call).await.unwrap_or_else(|error| error.response());
        // A token has expired since its last check.
        if response.status() == StatusCode::UNAUTHORIZED {
            self.logins.remove(&login);
        }
        Ok(response)
    }

    /// Any web page can have a browser post `text/plain` to this port, or point its own name at this address.
    fn check_site(&self, request: &Request) -> Result<()> {
        // Browsers always send the header.
        let hosts = self.shared.options.hosts.as_ref().filter(|_| request.headers().contains_key(header::HOST));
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

async fn route(call: &Call<'_>) -> Result<Response> {
    let Call { login, request, .. } = call;
    let topic = async |name| Box::pin(find(&login.client, name, false)).await;
    let described = match Route::of(request.method(), request.uri().path())? {
        Route::Produce(topic, partition) => return produce::records(call, topic, partition).await,
        Route::ProduceRaw(topic) => return produce::raw(call, topic).await,
        Route::Read(topic, index) => return Box::pin(read::records(call, topic, index)).await,
        Route::Brokers => Box::pin(describe::brokers(&login.client)).await?,
        Route::Topics => Box::pin(describe::topics(&login.reader)).await?,
        Route::Topic(name) => describe::topic(&*topic(name).await?),
        Route::Partitions(name) => describe::partitions(&*topic(name).await?),
        Route::Partition(name, index) => describe::partition(find_partition(&*topic(name).await?, index)?),
    };
    Ok(respond(StatusCode::OK, format!("{described}\n")))
}
