//! Checks every request, and passes it to its route.

use std::sync::Arc;

use milena_http::{Method, Request, Response, ResponseFuture, StatusCode};
use milena_memory::Use;
use tokio::time::Instant;

use crate::describe::{self, find_anew, find_partition};
use crate::error::{Code, Result, respond};
use crate::logins::Logins;
use crate::route::{Route, Routes};
use crate::shared::{Call, Shared, TIMEOUT};
use crate::{Metrics, Options, produce, read, site};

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
            _ => Code(status.as_u16().into()).because(milena_http::Options::explain(status)),
        };
        metrics.responded(error.code.status());
        error.response()
    };
    milena_http::Options {
        handler_timeout: TIMEOUT,
        refuses_when_full: true,
        allows_half_close: true,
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
        site::check(request, &self.shared.options)?;
        if let Some(response) = site::handshake(request, &self.shared.options) {
            return response;
        }
        // Probes ask for it, and have no credentials.
        if request.uri().path() == "/" && matches!(*request.method(), Method::GET | Method::HEAD) {
            return Ok(respond(StatusCode::OK, "{}\n"));
        }

        let login = self.logins.of(request, &self.shared.options).await?;

        let call = Call { shared: &self.shared, login: &login, request, received };
        let response = route(&call).await.unwrap_or_else(|error| error.response());
        // A token has expired since its last check.
        if response.status() == StatusCode::UNAUTHORIZED {
            self.logins.remove(&login);
        }
        Ok(response)
    }
}

async fn route(call: &Call<'_>) -> Result<Response> {
    let Call { login, request, .. } = call;
    let topic = async |name| Box::pin(find_anew(&login.client, name)).await;
    let routes = Routes::of(request.uri().path())?;
    let Some(route) = routes.of_method(request.method()) else { return Ok(routes.wrong_method()) };

    let described = match route {
        Route::Produce(topic, partition) => return produce::records(call, topic, partition).await,
        Route::ProduceRaw(topic) => return produce::raw(call, topic).await,
        Route::ProduceLines(topic) => return produce::lines(call, topic).await,
        Route::Read(topic, index) => return Box::pin(read::records(call, topic, index)).await,
        Route::Brokers => Box::pin(describe::brokers(&login.client)).await?,
        Route::Topics => Box::pin(describe::topics(&login.reader)).await?,
        Route::Topic(name) => describe::topic(&*topic(name).await?),
        Route::Partitions(name) => describe::partitions(&*topic(name).await?),
        Route::Partition(name, index) => describe::partition(find_partition(&*topic(name).await?, index)?),
    };
    Ok(respond(StatusCode::OK, format!("{described}\n")))
}
