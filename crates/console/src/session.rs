//! Sessions. Each has its own Kafka client, caches and charts, so that no data passes from one user to another.

use std::sync::{Arc, Weak};
use std::time::Duration;

use milena_client::{ClientBuilder, Target};
use milena_http::{Request, StatusCode};
use milena_memory::{Lease, Share};
use milena_operations::logins::{self, Checks, LOGIN_BYTES, MAX_UNCHECKED, max_logins, password_mechanisms};
use milena_schema::RegistryClient;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::audit::{FailedLogin, stamped};
use crate::cluster::Cluster;
use crate::error::{PageError, Result};
use crate::guard::Token;
use crate::history::History;
use crate::oidc::{Grant, KEY_FETCH_TIME, Logouts, OidcProvider, Tokens};
use crate::options::Options;

/// At this limit and at that of all users, a login ends the least recently used session.
const MAX_SESSIONS_PER_USER: usize = 8;
const MAX_IDLE: Duration = Duration::from_secs(3600);
const MAX_LIFETIME: Duration = Duration::from_secs(12 * 3600);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
const MAX_CONCURRENT_LOGINS: usize = 2;
/// Of a user name and password together.
const MAX_CREDENTIAL_BYTES: usize = 4096;
const NOT_ACCEPTED: &str = "the cluster has not accepted the user name and the password";
const METADATA_MAX_AGE: Duration = Duration::from_secs(5);

pub(crate) struct Session {
    pub(crate) id: Token,
    pub(crate) csrf: Token,
    /// `None` in the session that all visitors of a console without login share.
    pub(crate) user: Option<String>,
    /// The token of single sign-on.
    pub(crate) grant: Option<Arc<Grant>>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) registry: Option<Arc<RegistryClient>>,
    pub(crate) history: Mutex<History>,
    created: Instant,
    /// When the cluster last accepted the credentials, or `None` after a rejection or a logout.
    verified: Mutex<Option<Instant>>,
    _memory: Lease,
}

impl Session {
    fn new(
        client: ClientBuilder,
        user: Option<&str>,
        registry: Option<Arc<RegistryClient>>,
        memory: &Share,
    ) -> Result<Self> {
        let mut lease = memory.empty();
        lease.resize(LOGIN_BYTES);

        let client = client.metadata_max_age(METADATA_MAX_AGE).build()?;
        Ok(Self {
            grant: None,
            id: Token::random(),
            csrf: Token::random(),
            user: user.map(str::to_owned),
            cluster: Arc::new(Cluster::new(client.admin())),
            registry,
            history: History::new(memory).into(),
            created: Instant::now(),
            verified: Mutex::new(Some(Instant::now())),
            _memory: lease,
        })
    }

    pub(crate) fn display_name(&self) -> Option<&str> {
        self.grant.as_ref().and_then(|grant| grant.display_name.as_deref()).or(self.user.as_deref())
    }

    fn has_expired(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| grant.has_ended())
    }

    /// Whether the user has a token, and the periodic check has not ended the session.
    pub(crate) fn has_valid_token(&self) -> bool {
        self.grant.is_some() && self.check_login().is_ok()
    }

    /// Fails unless the cluster has recently accepted the user's credentials.
    pub(crate) fn check_login(&self) -> Result<()> {
        match self.verified.lock().filter(|_| !self.has_expired()) {
            None => Err(PageError::new(StatusCode::UNAUTHORIZED, "The session has ended.")),
            Some(at) if self.user.is_some() && at.elapsed() >= MAX_UNCHECKED => {
                Err(PageError::new(StatusCode::BAD_GATEWAY, "No broker can be reached to verify your login."))
            }
            Some(_) => Ok(()),
        }
    }
}

/// With the time of their last use, least recent first.
type OpenSessions = Mutex<Vec<(Arc<Session>, Instant)>>;

pub(crate) struct Sessions {
    open: Arc<OpenSessions>,
    logins: Semaphore,
    memory: Share,
    /// The CSRF token of the login form.
    pub(crate) login_token: Token,
    pub(crate) logouts: Logouts,
}

impl Sessions {
    pub(crate) fn new(memory: Share) -> Self {
        Self {
            memory,
            open: Arc::default(),
            logins: Semaphore::new(MAX_CONCURRENT_LOGINS),
            login_token: Token::random(),
            logouts: Logouts::default(),
        }
    }

    /// The only session of a console without login.
    pub(crate) fn shared(&self, options: &Options) -> Result<Arc<Session>> {
        let mut open = self.open.lock();
        if open.is_empty() {
            open.push((
                Session::new(options.client.clone(), None, options.registry.clone(), &self.memory)?.into(),
                Instant::now(),
            ));
        }
        Ok(Arc::clone(&open[0].0))
    }

    pub(crate) fn find(&self, id: &str) -> Option<Arc<Session>> {
        let mut open = self.open.lock();
        let index = open.iter().position(|(session, _)| session.id.matches(id) && !session.has_expired())?;
        let (session, _) = open.remove(index);
        open.push((Arc::clone(&session), Instant::now()));
        Some(session)
    }

    /// Starts a session if the cluster accepts the credentials with one of the mechanisms.
    pub(crate) async fn log_in(
        &self,
        options: &Options,
        request: &Request,
        user: &str,
        password: &str,
    ) -> Result<Arc<Session>> {
        if user.len() + password.len() > MAX_CREDENTIAL_BYTES {
            return Err(PageError::invalid("The user name or the password is too long."));
        }
        let _permit = self.logins.acquire().await;
        let registry = match &options.registry {
            Some(registry) if registry.inherits_login() => Some(Arc::new(registry.with_login(user, password))),
            shared => shared.clone(),
        };
        let stamp = options.stamp(request);
        let registry = registry.map(|registry| stamped(registry, stamp.as_deref()));
        // Also if the browser leaves, which ends this function before the last mechanism.
        let mut failure =
            FailedLogin { audit: options.audit.as_deref(), request, user, reason: NOT_ACCEPTED.to_owned() };
        let mut rejections = Vec::new();
        for mechanism in password_mechanisms(&options.login) {
            let client =
                logins::with_password(options.client.clone().handshake_id(stamp.clone()), mechanism, user, password)?;
            let session = Session::new(client, Some(user), registry.clone(), &self.memory)?;
            match self.admit(session).await {
                Ok(session) => {
                    failure.audit = None;
                    return Ok(session);
                }
                Err(error) if error.status == StatusCode::UNAUTHORIZED => {
                    // The broker logs the user if it exists. Any other name may be a password in the wrong field.
                    tracing::debug!(mechanism, %error, "console login failed");
                    rejections.push(error);
                }
                Err(error) => {
                    failure.reason = error.to_string();
                    return Err(error);
                }
            }
        }
        // No broker has seen the password, if the listener lacks every mechanism.
        if rejections.iter().all(PageError::lacks_mechanism) {
            let error = rejections
                .pop()
                .unwrap_or_else(|| PageError::new(StatusCode::UNAUTHORIZED, "This console takes no passwords."));
            failure.reason = error.to_string();
            return Err(error);
        }
        Err(PageError::new(StatusCode::UNAUTHORIZED, "Authentication failed. Check the user name and the password."))
    }

    /// Starts a session if the cluster accepts the access token.
    pub(crate) async fn log_in_with_token(
        &self,
        options: &Options,
        request: &Request,
        provider: &Arc<OidcProvider>,
        tokens: Tokens,
    ) -> Result<Arc<Session>> {
        let user = tokens.user.clone();
        let remedy = tokens.remedy();
        let stamp = options.stamp(request);
        let client = options.client.clone().handshake_id(stamp.clone());
        let grant = Grant::start(Arc::clone(provider), client.clone(), tokens).await;

        let registry = match &options.registry {
            Some(registry) if registry.inherits_login() => Some(Arc::new(registry.with_token(grant.token.clone()))),
            shared => shared.clone(),
        };
        let registry = registry.map(|registry| stamped(registry, stamp.as_deref()));

        let client = client.bearer_token(grant.token.clone());
        match self
            .admit(Session { grant: Some(grant), ..Session::new(client, Some(&user), registry, &self.memory)? })
            .await
        {
            Err(error) if error.status == StatusCode::UNAUTHORIZED && !error.lacks_mechanism() => {
                Err(PageError::new(error.status, format!("The cluster has rejected your token: {error}. {remedy}")))
            }
            outcome => outcome,
        }
    }

    async fn admit(&self, session: Session) -> Result<Arc<Session>> {
        let checks = Checks::new(session.cluster.admin.client().connection(Target::Any).await?);
        let session = self.insert(session);
        tokio::task::spawn_local(verify(Arc::clone(&self.open), Arc::downgrade(&session), checks));
        Ok(session)
    }

    fn insert(&self, session: Session) -> Arc<Session> {
        let session = Arc::new(session);
        let mut open = self.open.lock();
        tokio::spawn(expire(Arc::clone(&self.open), Arc::downgrade(&session)));
        let own: Vec<_> = (0..open.len()).filter(|index| open[*index].0.user == session.user).collect();
        let max_sessions = max_logins(&self.memory);
        if own.len() >= MAX_SESSIONS_PER_USER.min(max_sessions / 2) {
            open.remove(own[0]);
        } else if open.len() >= max_sessions {
            open.remove(0);
        }
        open.push((Arc::clone(&session), Instant::now()));
        session
    }

    pub(crate) fn remove(&self, session: &Arc<Session>) {
        // This stops its exports.
        *session.verified.lock() = None;
        self.open.lock().retain(|(open, _)| !Arc::ptr_eq(open, session));
    }
}

/// Ends expired sessions for as long as this one exists, so that no password waits for a request to be dropped.
async fn expire(open: Arc<OpenSessions>, session: Weak<Session>) {
    while session.strong_count() > 0 {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        open.lock().retain(|(session, used)| {
            used.elapsed() < MAX_IDLE && session.created.elapsed() < MAX_LIFETIME && !session.has_expired()
        });
    }
}

/// Ends the session once the cluster rejects its credentials.
async fn verify(open: Arc<OpenSessions>, session: Weak<Session>, mut checks: Checks) {
    let mut rejected_since = None;
    loop {
        checks.due().await;
        let Some(session) = session.upgrade() else { return };
        let started = Instant::now();
        match checks.run(session.cluster.admin.client()).await {
            Ok(()) => {
                rejected_since = None;
                if let Some(verified) = session.verified.lock().as_mut() {
                    *verified = started;
                }
            }
            Err(error) if logins::is_rejection(&error) => {
                // A broker that could not be reached at the last refresh fetches the token's key only now.
                if session.grant.is_some() && started - *rejected_since.get_or_insert(started) < KEY_FETCH_TIME {
                    continue;
                }

                tracing::info!(user = session.user.as_deref(), %error, "console session ended");
                *session.verified.lock() = None;
                return open.lock().retain(|(other, _)| !Arc::ptr_eq(other, &session));
            }
            // An outage logs no user out.
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};

    use super::*;

    fn sessions(memory_limit: Option<u64>) -> Sessions {
        Sessions::new(Budget::new(memory_limit).share(Use::HttpWrites).clone())
    }

    fn open(sessions: &Sessions, user: &str) -> Arc<Session> {
        sessions.insert(
            Session::new(ClientBuilder::default().bootstrap_servers("unused"), Some(user), None, &sessions.memory)
                .unwrap(),
        )
    }

    #[tokio::test]
    async fn sessions_are_bounded_and_one_user_cannot_evict_another() {
        for (memory_limit, max_sessions) in [(None, 64), (Some(128 << 20), 8)] {
            let sessions = sessions(memory_limit);
            let alice = open(&sessions, "alice");
            (0..100).for_each(|_| drop(open(&sessions, "bob")));
            assert!(sessions.find(alice.id.as_str()).is_some());
            (0..100).for_each(|user| drop(open(&sessions, &user.to_string())));
            assert_eq!(sessions.open.lock().len(), max_sessions);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_that_cannot_be_verified_is_suspended() {
        let sessions = sessions(None);
        let alice = open(&sessions, "alice");
        assert!(alice.check_login().is_ok());
        tokio::time::sleep(MAX_UNCHECKED).await;
        assert!(sessions.find(alice.id.as_str()).unwrap().check_login().unwrap_err().is_outage());
    }

    #[tokio::test(start_paused = true)]
    async fn a_session_expires_when_idle_and_at_its_lifetime() {
        let sessions = sessions(None);
        let idle = Arc::downgrade(&open(&sessions, "alice"));
        tokio::time::sleep(MAX_IDLE + EXPIRY_INTERVAL).await;
        assert_eq!(idle.strong_count(), 0);
        let busy = open(&sessions, "bob");
        for step in 1..=24 {
            tokio::time::sleep(MAX_IDLE / 2 + EXPIRY_INTERVAL).await;
            assert_eq!(sessions.find(busy.id.as_str()).is_some(), step < 24, "{step}");
        }
    }
}
