//! A Kafka client for each set of credentials. The proxy has none of its own.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use milena_client::{Client, ClientBuilder, Error, Producer};
use milena_http::Request;
use milena_http::header::{AUTHORIZATION, HeaderValue};
use milena_memory::{Lease, Share};
use milena_operations::logins::{self, Checks, LOGIN_BYTES, MAX_LOGINS, MAX_UNCHECKED, max_logins};
use milena_schema::RegistryClient;
use milena_security::sasl::BearerToken;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use crate::error::{Code, RestError, Result};
use crate::producer_ids::ProducerIds;
use crate::schemas::MAX_ENCODED_BYTES;
use crate::{Metrics, Options};

const MAX_IDLE: Duration = Duration::from_mins(5);
/// SCRAM takes milliseconds of the listener's thread.
const MAX_CONCURRENT_ATTEMPTS: usize = 2;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// For how long wrong credentials are refused without an attempt, so that one client's retries keep no other from logging in.
const REJECTION_TIME: Duration = Duration::from_secs(2);
const MAX_CONCURRENT_FETCHES: usize = 4;
/// Keys follow new partitions within this time.
const METADATA_MAX_AGE: Duration = Duration::from_secs(5);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(25);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Each batch wakes two threads, so a usual request should fit into one.
const BATCH_BYTES: usize = 256 << 10;
const NOT_ACCEPTED: &str = "The cluster has not accepted these credentials.";

/// What one caller uses.
pub(crate) struct Login {
    pub(crate) client: Client,
    /// Has connections of its own, because a broker responds in order, and a quota on reads must not hold up writes.
    pub(crate) reader: Client,
    pub(crate) fetches: Semaphore,
    pub(crate) registry: Option<Arc<RegistryClient>>,
    producer: Mutex<Option<Producer>>,
    used: Mutex<Instant>,
    /// When the cluster last accepted the credentials. `None` without any.
    checked: Mutex<Option<Instant>>,
    /// Once it is open.
    place: Option<Place>,
}

/// What a login gets from [`Logins`].
struct Place {
    /// Of the credentials.
    hash: u64,
    producer_ids: ProducerIds,
    _memory: Lease,
}

impl Login {
    fn new(builder: ClientBuilder, registry: Option<Arc<RegistryClient>>, has_credentials: bool) -> Result<Self> {
        let builder = builder.metadata_max_age(METADATA_MAX_AGE).request_timeout(REQUEST_TIMEOUT);
        let builder = builder.default_api_timeout(REQUEST_TIMEOUT);
        Ok(Self {
            reader: builder.clone().build()?,
            client: builder.build()?,
            fetches: Semaphore::new(MAX_CONCURRENT_FETCHES),
            registry,
            producer: Mutex::default(),
            used: Instant::now().into(),
            checked: has_credentials.then(Instant::now).into(),
            place: None,
        })
    }

    /// All requests of a login share it, and so share batches. It has acks=all and idempotence.
    pub(crate) fn producer(&self) -> Result<Producer> {
        let mut slot = self.producer.lock();
        if let Some(producer) = &*slot {
            return Ok(producer.clone());
        }

        // The proxy's budget limits the memory, and the topic the size of a record. Only a request creates a topic,
        // because a producer would also bring back the deleted ones that it has once written to.
        let builder = self.client.producer().buffer_memory(i32::MAX as usize).max_block(Duration::from_secs(1));
        let builder = builder.set("max.request.size", &(2 * MAX_ENCODED_BYTES).to_string())?;
        let builder =
            builder.batch_size(BATCH_BYTES).linger(Duration::from_millis(1)).delivery_timeout(DELIVERY_TIMEOUT);
        let builder = match &self.place {
            Some(place) => place.producer_ids.lend(place.hash, builder),
            None => builder,
        };
        Ok(slot.insert(builder.auto_create_topics(false).independent_records().build()?).clone())
    }

    /// Has the next request start another producer. This one still sends the records that it has.
    pub(crate) fn retire_producer(&self) {
        *self.producer.lock() = None;
    }
}

enum Credentials {
    Password { user: String, password: String },
    Token(BearerToken),
}

impl Credentials {
    fn parse(header: &HeaderValue) -> Option<Self> {
        let (scheme, text) = header.to_str().ok()?.trim().split_once(' ')?;
        if scheme.eq_ignore_ascii_case("Bearer") {
            return Some(Self::Token(BearerToken::new(text.trim().to_owned())));
        }
        let pair = BASE64.decode(text.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("Basic"))?;
        let (user, password) = str::from_utf8(&pair).ok()?.split_once(':')?;
        Some(Self::Password { user: user.to_owned(), password: password.to_owned() })
    }

    /// A client for each of the cluster's mechanisms that take these credentials.
    fn clients(&self, options: &Options) -> Result<Vec<ClientBuilder>> {
        match self {
            Self::Password { user, password } => {
                let client = |mechanism| logins::with_password(options.client.clone(), mechanism, user, password);
                let clients = logins::password_mechanisms(&options.mechanisms).into_iter().map(client);
                clients.collect::<std::result::Result<_, _>>().map_err(|_| Code::UNAUTHORIZED.because(NOT_ACCEPTED))
            }
            Self::Token(token) => {
                let takes_tokens = options.mechanisms.iter().any(|it| it.eq_ignore_ascii_case("OAUTHBEARER"));
                Ok(Vec::from_iter(takes_tokens.then(|| options.client.clone().bearer_token(token.clone()))))
            }
        }
    }

    fn registry(&self, registry: &RegistryClient) -> RegistryClient {
        match self {
            Self::Password { user, password } => registry.with_login(user, password),
            Self::Token(token) => registry.with_token(token.clone()),
        }
    }
}

/// By the `Authorization` header, which is empty for a cluster without logins.
type Open = Mutex<HashMap<HeaderValue, Arc<Login>>>;

pub(crate) struct Logins {
    open: Arc<Open>,
    attempts: Semaphore,
    /// The hashes of the headers, the latest first.
    rejected: Mutex<VecDeque<(u64, Instant)>>,
    hasher: RandomState,
    producer_ids: ProducerIds,
    memory: Share,
    metrics: Arc<Metrics>,
}

impl Logins {
    pub(crate) fn new(memory: Share, metrics: Arc<Metrics>) -> Self {
        Self {
            open: Arc::default(),
            attempts: Semaphore::new(MAX_CONCURRENT_ATTEMPTS),
            rejected: Mutex::default(),
            hasher: RandomState::new(),
            producer_ids: ProducerIds::new(&memory),
            memory,
            metrics,
        }
    }

    /// The login of a request. A cluster without SASL ignores its credentials.
    pub(crate) async fn of(&self, request: &Request, options: &Options) -> Result<Arc<Login>> {
        static NONE: HeaderValue = HeaderValue::from_static("");
        if options.mechanisms.is_empty() {
            let anonymous = || self.insert(&NONE, Login::new(options.client.clone(), options.registry.clone(), false)?);
            return self.find(&NONE)?.map_or_else(anonymous, Ok);
        }

        let missing = || Code::UNAUTHORIZED.because("Send the credentials of a Kafka user, as Basic or Bearer.");
        let header = request.headers().get(AUTHORIZATION).ok_or_else(missing)?;
        if let Some(login) = self.find(header)? {
            return Ok(login);
        }

        let credentials = Credentials::parse(header).ok_or_else(missing)?;
        let attempt = timeout(ATTEMPT_TIMEOUT, Box::pin(self.attempt(request, header, &credentials, options))).await;
        attempt.unwrap_or_else(|_| Err(Code::UNAVAILABLE.because("No broker has checked the credentials in time.")))
    }

    /// Has the next request with its credentials log in anew.
    pub(crate) fn remove(&self, login: &Arc<Login>) {
        remove(&self.open, &Arc::downgrade(login), &self.metrics);
    }

    fn find(&self, header: &HeaderValue) -> Result<Option<Arc<Login>>> {
        let Some(login) = self.open.lock().get(header).cloned() else { return Ok(None) };
        if login.checked.lock().is_some_and(|checked| checked.elapsed() >= MAX_UNCHECKED) {
            return Err(Code::UNAVAILABLE.because("No broker can be reached to check the credentials."));
        }
        *login.used.lock() = Instant::now();
        Ok(Some(login))
    }

    async fn attempt(
        &self,
        request: &Request,
        header: &HeaderValue,
        credentials: &Credentials,
        options: &Options,
    ) -> Result<Arc<Login>> {
        // Another request with the same credentials may have been first.
        let _permit = self.attempts.acquire().await;
        if let Some(login) = self.find(header)? {
            return Ok(login);
        }

        // Brokers leave the failure to this node, which records it also if the caller leaves before the last mechanism.
        let user = if let Credentials::Password { user, .. } = credentials { user.as_str() } else { "" };
        let mut failure = FailedLogin { options, request, user, error: Some(Code::UNAUTHORIZED.because(NOT_ACCEPTED)) };
        let hash = self.hasher.hash_one(header);
        if self.rejected.lock().iter().any(|(other, at)| *other == hash && at.elapsed() < REJECTION_TIME) {
            return Err(Code::UNAUTHORIZED.because(NOT_ACCEPTED));
        }

        let clients = credentials.clients(options)?;
        if clients.is_empty() {
            let mechanisms = options.mechanisms.join(", ");
            let error =
                Code::UNAUTHORIZED.because(format!("The cluster takes another kind of credentials: {mechanisms}."));
            return Err(failure.error.insert(error).clone());
        }

        let stamp = options.audit.as_ref().and_then(|audit| audit.stamp(request));
        for builder in clients {
            let checker = builder.clone().handshake_id(stamp.clone()).build()?;
            match logins::check(&checker).await {
                Ok(connection) => {
                    failure.error = None;
                    let registry = options.registry.as_ref().map(|registry| credentials.registry(registry).into());
                    let login = self.insert(header, Login::new(builder, registry, true)?)?;
                    tokio::spawn(watch(
                        checker,
                        Checks::new(connection),
                        Arc::downgrade(&login),
                        Arc::clone(&self.open),
                        Arc::clone(&self.metrics),
                    ));
                    return Ok(login);
                }
                Err(error) if logins::is_rejection(&error) => {}
                Err(error) => return Err(failure.error.insert(unreachable(&error)).clone()),
            }
        }

        let mut rejected = self.rejected.lock();
        rejected.push_front((hash, Instant::now()));
        rejected.truncate(MAX_LOGINS);
        Err(Code::UNAUTHORIZED.because(NOT_ACCEPTED))
    }

    /// At the limit, it replaces the login that has been idle the longest.
    fn insert(&self, header: &HeaderValue, login: Login) -> Result<Arc<Login>> {
        let mut open = self.open.lock();
        let max_logins = max_logins(&self.memory);
        if open.len() >= max_logins && !open.contains_key(header) {
            let idle = open.iter().filter(|(_, login)| Arc::strong_count(login) == 1);
            let oldest = idle.min_by_key(|(_, login)| *login.used.lock()).map(|(header, _)| header.clone());
            let busy = || Code::UNAVAILABLE.because(format!("{max_logins} other users have requests in progress."));
            open.remove(&oldest.ok_or_else(busy)?);
        }

        // The request's own header would keep the connection's read buffer alive.
        let key = HeaderValue::from_bytes(header.as_bytes()).expect("it is a header's value");
        let mut memory = self.memory.empty();
        memory.resize(LOGIN_BYTES);
        let place =
            Place { hash: self.hasher.hash_one(header), producer_ids: self.producer_ids.clone(), _memory: memory };
        let login = Arc::clone(open.entry(key).or_insert(Login { place: Some(place), ..login }.into()));
        self.metrics.logins.store(open.len(), Ordering::Relaxed);
        Ok(login)
    }
}

fn unreachable(error: &Error) -> RestError {
    Code::UNAVAILABLE.because(format!("The credentials cannot be checked: {error}"))
}

/// Records its error in the audit log when it is dropped.
struct FailedLogin<'a> {
    options: &'a Options,
    request: &'a Request,
    user: &'a str,
    error: Option<RestError>,
}

impl Drop for FailedLogin<'_> {
    fn drop(&mut self) {
        if let (Some(audit), Some(error)) = (&self.options.audit, &self.error) {
            audit.login_failed(self.request, self.user, &error.message);
        }
    }
}

/// Removes a login once it is idle, or the cluster rejects its credentials. An outage removes none.
async fn watch(checker: Client, mut checks: Checks, login: Weak<Login>, open: Arc<Open>, metrics: Arc<Metrics>) {
    loop {
        checks.due().await;
        let Some(used) = login.upgrade().map(|login| *login.used.lock()) else { return };
        if used.elapsed() >= MAX_IDLE {
            break;
        }

        let started = Instant::now();
        match checks.run(&checker).await {
            Ok(()) => login.upgrade().into_iter().for_each(|login| *login.checked.lock() = Some(started)),
            Err(error) if logins::is_rejection(&error) => break,
            Err(_) => {}
        }
    }

    remove(&open, &login, &metrics);
}

fn remove(open: &Open, login: &Weak<Login>, metrics: &Metrics) {
    let mut open = open.lock();
    open.retain(|_, other| !std::ptr::eq(Arc::as_ptr(other), login.as_ptr()));
    metrics.logins.store(open.len(), Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_further_login_replaces_an_idle_one_and_never_a_busy_one() {
        let logins = Logins::new(Budget::default().share(Use::HttpWrites).clone(), Arc::default());
        let login = || Login::new(ClientBuilder::default().bootstrap_servers("unused"), None, true).unwrap();
        let mut busy = Vec::from_iter((0..MAX_LOGINS).map(|number| logins.insert(&number.into(), login()).unwrap()));
        assert_eq!(logins.insert(&MAX_LOGINS.into(), login()).err().map(|it| it.code), Some(Code::UNAVAILABLE));

        busy.remove(7);
        logins.insert(&MAX_LOGINS.into(), login()).unwrap();
        assert!(logins.find(&7.into()).unwrap().is_none() && logins.find(&0.into()).unwrap().is_some());

        tokio::time::sleep(MAX_UNCHECKED).await;
        assert_eq!(logins.find(&0.into()).err().map(|it| it.code), Some(Code::UNAVAILABLE));
    }
}
