//! Renews temporary credentials in the background, and uses the old ones until they expire.
//!
//! The library stops using credentials minutes before their expiry, and does not expose it. So the expiry is read from the
//! responses that the library gets.

use std::fmt;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use jiff::Timestamp;
use object_store::CredentialProvider;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::backend::io_error;
use crate::error::{Failure, chain};
use crate::http::{self, Connector};
use crate::xml;

/// The library's longest margin.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Credentials with less time may expire before the store checks them, so requests give a renewal a head start.
const EXPIRY_MARGIN: Duration = Duration::from_secs(30);
const HEAD_START: Duration = Duration::from_millis(500);
/// For keys that a container's agent issues without an expiry.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(900);
/// Azure's metadata service returns 404 or 410 while it is updated, and is back within this time.
const AZURE_UPDATE_TIME: Duration = Duration::from_secs(70);
const MIN_UPDATE_BACKOFF: Duration = Duration::from_millis(500);
const MAX_UPDATE_BACKOFF: Duration = Duration::from_secs(4);

type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

/// The client of a token service.
#[derive(Debug, Clone)]
pub(super) struct Issuer {
    http: HttpClient,
    /// From the last response.
    expiry: Arc<Mutex<Option<Instant>>>,
    /// For how long 404 and 410 are retried. They are final at most services.
    update_time: Duration,
}

impl Issuer {
    pub(super) fn new(http: Connector) -> Self {
        Self { http: http.0, expiry: Arc::default(), update_time: Duration::ZERO }
    }

    pub(super) fn of_managed_identity(http: Connector) -> Self {
        Self { update_time: AZURE_UPDATE_TIME, ..Self::new(http) }
    }

    pub(super) fn connector(&self) -> Connector {
        Connector(HttpClient::new(self.clone()))
    }

    /// Wraps a provider that sends its requests, if any, through [`Self::connector`].
    pub(super) fn renew<T: Send + Sync + 'static>(self, source: Provider<T>) -> Provider<T> {
        let state = Mutex::new(State { current: None, renewal_began: None });
        Arc::new(Renewed(Arc::new(Shared { source, issuer: self, state, renewal: Arc::default() })))
    }

    /// Sends a request, and repeats it while the service may be in an update.
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let deadline = Instant::now() + self.update_time;
        let mut backoff = MIN_UPDATE_BACKOFF;
        loop {
            let is_last = Instant::now() >= deadline;
            let outcome = self.http.execute(request.clone()).await;
            let Some(cause) = outcome.as_ref().err().and_then(update_cause).filter(|_| !is_last) else {
                return outcome;
            };

            // A wrong endpoint has the same status, and a caller may time out before it gets the error.
            if backoff == MIN_UPDATE_BACKOFF {
                tracing::warn!("getting credentials: {cause}; retrying for {} s", self.update_time.as_secs());
            }
            sleep(backoff).await;
            backoff = MAX_UPDATE_BACKOFF.min(backoff * 2);
        }
    }
}

/// The cause of an error, if an update of the service can explain it.
fn update_cause(error: &HttpError) -> Option<&str> {
    let failure = chain(error).find_map(|cause| cause.downcast_ref::<Failure>())?;
    matches!(failure.status, Some(404 | 410)).then_some(&failure.cause)
}

#[async_trait]
impl HttpService for Issuer {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = self.send(request).await?.into_parts();
        let body = http::collect(body).await?;
        let lifetime = lifetime(&String::from_utf8_lossy(&body), Timestamp::now());
        *self.expiry.lock() = lifetime.and_then(|lifetime| Instant::now().checked_add(lifetime));
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// AWS sends a date, Azure's managed identity a Unix time, and OAuth a number of seconds.
fn lifetime(body: &str, now: Timestamp) -> Option<Duration> {
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let date = json["Expiration"].as_str().or_else(|| xml::elements(body, "Expiration").pop());
    let date = date.and_then(|date| date.trim().parse().ok());
    match date.or_else(|| Timestamp::from_second(json["expires_on"].as_str()?.parse().ok()?).ok()) {
        Some(expiry) => Some(now.duration_until(expiry).try_into().unwrap_or_default()),
        None if json["AccessKeyId"].is_string() => Some(DEFAULT_LIFETIME),
        None => json["expires_in"].as_u64().map(Duration::from_secs),
    }
}

struct Renewed<T>(Arc<Shared<T>>);

/// The failure of the last renewal, with its time.
type LastFailure = Option<(Failure, Instant)>;

struct Shared<T> {
    source: Provider<T>,
    issuer: Issuer,
    state: Mutex<State<T>>,
    /// Locked during a renewal.
    renewal: Arc<tokio::sync::Mutex<LastFailure>>,
}

struct State<T> {
    /// With its expiry. Credentials that came from no token service are not kept here.
    current: Option<(Arc<T>, Instant)>,
    renewal_began: Option<Instant>,
}

impl<T: Send + Sync + 'static> Shared<T> {
    fn valid_for(&self, time: Duration) -> Option<Arc<T>> {
        let (credential, expiry) = self.state.lock().current.clone()?;
        (Instant::now() + time < expiry).then_some(credential)
    }

    async fn renew(&self, last_failure: &mut LastFailure) -> Result<Arc<T>, Failure> {
        let outcome = match timeout(RENEWAL_TIMEOUT + self.issuer.update_time, self.source.get_credential()).await {
            Ok(outcome) => outcome.map_err(io_error),
            Err(elapsed) => Err(elapsed.into()),
        };
        // A token service's status must not pass for a fact about an object.
        let outcome = outcome.map_err(|error| {
            let cause = Failure::of(&error).map_or_else(|| error.to_string(), |failure| failure.cause.clone());
            let advice = "check the token service, and the identity and token that it gets";
            Failure::new(ErrorKind::Other, format!("getting credentials: {cause}"), advice)
        });
        let expiry = self.issuer.expiry.lock().take();
        if let (Ok(credential), Some(expiry)) = (&outcome, expiry) {
            self.state.lock().current = Some((credential.clone(), expiry));
        }
        *last_failure = outcome.as_ref().err().map(|failure| (failure.clone(), Instant::now()));
        outcome
    }

    /// Returns the start of the latest renewal.
    fn renew_in_background(self: &Arc<Self>) -> Option<Instant> {
        let mut state = self.state.lock();
        if state.renewal_began.is_none_or(|began| began.elapsed() >= RENEWAL_INTERVAL)
            && let Ok(mut last_failure) = self.renewal.clone().try_lock_owned()
        {
            state.renewal_began = Some(Instant::now());
            let shared = self.clone();
            tokio::spawn(async move {
                let was_failing = last_failure.is_some();
                if let Err(failure) = shared.renew(&mut last_failure).await
                    && !was_failing
                {
                    tracing::warn!(
                        "the cloud's credentials were not renewed, and are used until they expire: {failure}"
                    );
                }
            });
        }
        state.renewal_began
    }

    async fn get(self: &Arc<Self>) -> Result<Arc<T>, Failure> {
        let asked = Instant::now();
        if self.valid_for(Duration::ZERO).is_some()
            && self.valid_for(RENEWAL_MARGIN).is_none()
            && let Some(began) = self.renew_in_background()
            && self.valid_for(EXPIRY_MARGIN).is_none()
        {
            drop(tokio::time::timeout_at(began + HEAD_START, self.renewal.lock()).await);
        }
        if let Some(credential) = self.valid_for(Duration::ZERO) {
            return Ok(credential);
        }
        // Requests that have waited for a renewal share its outcome.
        let mut last_failure = self.renewal.lock().await;
        match (self.valid_for(Duration::ZERO), &*last_failure) {
            (Some(credential), _) => Ok(credential),
            (None, Some((failure, time))) if *time > asked => Err(failure.clone()),
            _ => self.renew(&mut last_failure).await,
        }
    }
}

#[async_trait]
impl<T: Send + Sync + 'static> CredentialProvider for Renewed<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        self.0.get().await.map_err(|failure| object_store::Error::Generic { store: "", source: failure.into() })
    }
}

impl<T> fmt::Debug for Renewed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Renewed")
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use object_store::client::HttpRequestBody;

    use super::*;

    /// Issues tokens for an hour, and hangs while it is locked.
    #[derive(Debug, Clone, Default)]
    struct TokenService(Arc<tokio::sync::Mutex<()>>);

    #[async_trait]
    impl HttpService for TokenService {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            drop(self.0.lock().await);
            Ok(HttpResponse::new(r#"{"expires_in":3600}"#.to_owned().into()))
        }
    }

    /// A credential is the time of its issue.
    #[derive(Debug)]
    struct Source(HttpClient);

    #[async_trait]
    impl CredentialProvider for Source {
        type Credential = Instant;

        async fn get_credential(&self) -> object_store::Result<Arc<Instant>> {
            let response = self.0.execute(HttpRequest::new(HttpRequestBody::empty())).await;
            response.map_err(|error| object_store::Error::Generic { store: "", source: error.into() })?;
            Ok(Arc::new(Instant::now()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_hanging_renewal_delays_no_request_before_the_expiry() {
        let service = TokenService::default();
        let issuer = Issuer::new(Connector(HttpClient::new(service.clone())));
        let source = Arc::new(Source(issuer.connector().0));
        let provider = issuer.renew(source);
        let age_after = async |seconds| {
            sleep(Duration::from_secs(seconds)).await;
            provider.get_credential().await.unwrap().elapsed().as_secs()
        };
        for (seconds, age) in [(0, 0), (3299, 3299), (2, 3301), (1, 1), (3590, 0)] {
            assert_eq!(age_after(seconds).await, age);
        }
        let hang = service.0.lock().await;
        for (seconds, age) in [(3400, 3400), (1, 3401), (198, 3599)] {
            assert_eq!(age_after(seconds).await, age);
        }
        sleep(Duration::from_secs(1)).await;
        let expired = timeout(RENEWAL_TIMEOUT, join_all((0..9).map(|_| provider.get_credential()))).await;
        assert!(expired.unwrap().iter().all(Result::is_err));
        drop(hang);
        assert_eq!(age_after(0).await, 0);
    }

    /// Returns 410 until this time.
    #[derive(Debug)]
    struct UpdatedService(Instant);

    #[async_trait]
    impl HttpService for UpdatedService {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            if Instant::now() < self.0 {
                return Err(Failure { status: Some(410), ..Failure::new(ErrorKind::Other, "410 Gone", "") }.into());
            }
            TokenService::default().call(request).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_managed_identity_waits_for_an_update_of_70_seconds() {
        for (is_managed, update_seconds, is_issued, waited) in
            [(true, 70, true, 70..75), (true, 80, false, 70..75), (false, 1, false, 0..1)]
        {
            let began = Instant::now();
            let http = Connector(HttpClient::new(UpdatedService(began + Duration::from_secs(update_seconds))));
            let issuer = if is_managed { Issuer::of_managed_identity(http) } else { Issuer::new(http) };
            let source = Arc::new(Source(issuer.connector().0));

            match issuer.renew(source).get_credential().await {
                Ok(_) => assert!(is_issued),
                Err(error) => assert!(!is_issued && error.to_string().contains("410 Gone"), "{error}"),
            }
            assert!(waited.contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
        }
    }

    #[test]
    fn the_expiry_of_each_token_service_is_read() {
        for (body, seconds) in [
            ("<R><Expiration>1970-01-01T00:01:00.000Z</Expiration></R>", Some(50)),
            (r#"{"AccessKeyId":"k","Expiration":"1970-01-01T01:01:00+01:00"}"#, Some(50)),
            (r#"{"AccessKeyId":"k","Expiration":"1970-01-01T00:00:00Z"}"#, Some(0)),
            (r#"{"AccessKeyId":"k"}"#, Some(900)),
            (r#"{"expires_in":"3599","expires_on":"70"}"#, Some(60)),
            (r#"{"expires_in":3599}"#, Some(3599)),
            ("role", None),
        ] {
            assert_eq!(lifetime(body, Timestamp::constant(10, 0)), seconds.map(Duration::from_secs), "{body}");
        }
    }
}
