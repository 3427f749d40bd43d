//! The SASL states of a connection. Until it has authenticated, and from the end of its session, only ApiVersions can
//! reach a handler. The revocation of its user or token closes it.
//!
//! A client's message is evaluated on a `login` thread. Its frame stays in the receive buffer meanwhile, and is then
//! served with the result.

use std::fmt::Display;
use std::sync::Arc;

use milena_net::{ConnectionEvent, Frames, Outgoing, Pipelining, Replies, Reply};
use milena_protocol::messages::metadata_response::MetadataResponseTopic;
use milena_protocol::messages::{
    ApiVersionsResponse, MetadataRequest, MetadataResponse, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};
use milena_protocol::{ApiKey, ErrorCode, Message, Reader};
use milena_security::sasl::{Mechanism, Revocation, SaslError, SaslServer, ServerExchange, Step};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::clients::{FailedLogin, cut};
use crate::error::RequestError;
use crate::handler::frame;
use crate::header::{Header, key_and_version};
use crate::request::Call;
use crate::request_log;
use crate::session::{Principal, Session};

/// Limit on ApiVersions requests before the handshake, which bounds the unsent responses.
const MAX_VERSION_REQUESTS: u8 = 8;
/// Limit on a Metadata request that is answered in the middle of an exchange.
const MAX_MISPLACED_BYTES: usize = 4 << 10;

pub(crate) struct Authenticator {
    server: Arc<SaslServer>,
    state: State,
    /// That of SaslHandshake. A console has a secret stamp in its place in ApiVersions.
    client_id: Option<Box<str>>,
}

enum State {
    New {
        version_requests: u8,
    },
    Exchange {
        exchange: Box<ServerExchange>,
        /// After SaslHandshake v0, frames are tokens without a header.
        is_bare: bool,
        /// No message has been evaluated yet.
        is_first: bool,
    },
    Evaluating {
        evaluation: oneshot::Receiver<Evaluation>,
        is_bare: bool,
    },
    Authenticated {
        mechanism: Mechanism,
        expires: Option<Instant>,
        revocation: Option<Revocation>,
    },
    Failed,
}

/// An exchange after a message of the client.
struct Evaluation {
    exchange: Box<ServerExchange>,
    step: Result<Step, SaslError>,
}

impl Authenticator {
    pub(crate) fn new(server: Arc<SaslServer>) -> Self {
        Self { server, state: State::New { version_requests: 0 }, client_id: None }
    }

    /// Records a rejected OAuth token whose client has left without acknowledging that. Other unfinished exchanges have
    /// tested no secret: librdkafka closes its bootstrap connections at any step.
    pub(crate) fn on_disconnect(&self, session: &Session) {
        if let State::Exchange { exchange, .. } = &self.state
            && let Some(error) = exchange.rejection()
        {
            self.report_failure(session, Some(exchange), ErrorCode::SASL_AUTHENTICATION_FAILED, error);
        }
    }

    /// The event to count, if the last frame has ended an exchange.
    pub(crate) fn outcome(&self, had_principal: bool) -> Option<ConnectionEvent> {
        match (&self.state, had_principal) {
            (State::Authenticated { .. }, false) => Some(ConnectionEvent::Authenticated),
            (State::Authenticated { .. }, true) => Some(ConnectionEvent::Reauthenticated),
            (State::Failed, false) => Some(ConnectionEvent::AuthenticationFailed),
            (State::Failed, true) => Some(ConnectionEvent::ReauthenticationFailed),
            _ => None,
        }
    }

    /// The frame limit until the first authentication.
    pub(crate) fn max_frame_bytes(&self) -> usize {
        self.server.max_frame_bytes
    }

    /// Whether the next frame is for a handler. Otherwise it is for [`serve`](Self::serve).
    #[inline(never)]
    pub(crate) fn passes(&mut self, frames: &Frames<'_>) -> bool {
        let is = |key| frames.peek().and_then(key_and_version).is_some_and(|(next, _)| next == key);
        match &mut self.state {
            State::Authenticated { expires, revocation, .. } => {
                // The reactor closes a revoked connection, but may get to a request first.
                !revocation.as_ref().is_some_and(Revocation::has_happened)
                    && expires.is_none_or(|expires| !is(ApiKey::SASL_HANDSHAKE) && Instant::now() < expires)
            }
            State::New { version_requests } => {
                *version_requests += 1;
                is(ApiKey::API_VERSIONS) && *version_requests <= MAX_VERSION_REQUESTS
            }
            State::Exchange { .. } | State::Evaluating { .. } | State::Failed => false,
        }
    }

    /// Serves one frame or begins its evaluation, and replaces `session` when the client has authenticated.
    #[cold]
    pub(crate) fn serve(
        &mut self,
        frames: &mut Frames<'_>,
        session: &mut Arc<Session>,
        replies: &mut Replies<'_>,
    ) -> Result<(), RequestError> {
        replies.set_request_type(ApiKey::SASL_AUTHENTICATE.0 as u8);
        let state = match std::mem::replace(&mut self.state, State::Failed) {
            State::Exchange { exchange, is_bare, is_first } => {
                if let Some(message) = frames.peek().and_then(|bytes| message_in(bytes, is_bare)) {
                    let evaluate = evaluation(Arc::clone(&self.server), exchange, message, replies);
                    let evaluation = replies.hold_for_login(session.peer.remote.ip(), is_first, evaluate);
                    self.state = State::Evaluating { evaluation, is_bare };
                    return Ok(());
                }
                State::Exchange { exchange, is_bare, is_first }
            }
            state => state,
        };

        let Some(bytes) = frames.take() else { return Ok(()) };
        if let State::Evaluating { mut evaluation, is_bare: true } = state {
            let evaluation = evaluation.try_recv().map_err(|_| RequestError::Abandoned)?;
            match self.apply(evaluation, true, session, replies) {
                Ok((token, _)) => replies.ready(|out| out.bytes.extend(token)),
                Err(error) => self.fail(Reply::close(error.to_string()), replies),
            }
            return Ok(());
        }

        let (mut header, body_at) = Header::parse(bytes)?;
        header.logged = request_log::is_enabled().then(|| header.begin_logging(bytes.len(), session));
        let call = Call { header, body: &bytes[body_at..], session: &Arc::clone(session), claim: None };
        match (state, call.header.key) {
            (State::New { .. }, ApiKey::SASL_HANDSHAKE) => self.handshake(&call, None, replies),
            (State::Authenticated { revocation: Some(revocation), .. }, _) if revocation.has_happened() => {
                Err(RequestError::Revoked)
            }
            (State::Authenticated { mechanism, .. }, ApiKey::SASL_HANDSHAKE) => {
                self.handshake(&call, Some(mechanism), replies)
            }
            (State::Authenticated { .. }, _) => Err(RequestError::SessionExpired),
            (State::Evaluating { mut evaluation, .. }, _) => {
                let evaluation = evaluation.try_recv().map_err(|_| RequestError::Abandoned)?;
                self.authenticate(evaluation, &call, session, replies)
            }
            (State::Exchange { exchange, .. }, key) => {
                if key == ApiKey::SASL_AUTHENTICATE {
                    // It has not been evaluated, so it is malformed.
                    call.request::<SaslAuthenticateRequest<'_>>()?;
                }
                let error = RequestError::Unauthenticated(key);
                self.report_failure(session, Some(&exchange), ErrorCode::ILLEGAL_SASL_STATE, &error);
                let response = Reply::frame(frame(|out| illegal_state(&call, out))?);
                self.fail(response.then_close(error.to_string()), replies);
                Ok(())
            }
            (State::New { .. } | State::Failed, key) => {
                let error = RequestError::Unauthenticated(key);
                self.report_failure(session, None, ErrorCode::ILLEGAL_SASL_STATE, &error);
                replies.mark_close_logged();
                Err(error)
            }
        }
    }

    fn handshake(
        &mut self,
        call: &Call<'_>,
        previous: Option<Mechanism>,
        replies: &mut Replies<'_>,
    ) -> Result<(), RequestError> {
        let name = call.request::<SaslHandshakeRequest<'_>>()?.mechanism;
        self.client_id = Some(cut(call.header.client_id.as_deref().unwrap_or_default()).into());
        let mechanisms = self.server.mechanisms().map(|mechanism| mechanism.name().into()).collect();
        let Some(exchange) = self.server.begin(&name) else {
            let response = SaslHandshakeResponse { error_code: ErrorCode::UNSUPPORTED_SASL_MECHANISM.0, mechanisms };
            let name: String = name.chars().take(32).collect();
            let response = Reply::frame(frame(|out| call.respond(out, &response))?);
            let reason = format!("the SASL mechanism {name:?} is not enabled");
            self.report_failure(call.session, None, ErrorCode::UNSUPPORTED_SASL_MECHANISM, &reason);
            self.fail(response.then_close(reason), replies);
            return Ok(());
        };
        // As in Kafka, another mechanism passes the handshake, and the next frame closes the connection.
        if previous.is_none_or(|previous| previous == exchange.mechanism) {
            let is_bare = call.header.version == 0;
            self.state = State::Exchange { exchange: Box::new(exchange), is_bare, is_first: true };
        }
        replies.try_ready(|out| call.respond(out, &SaslHandshakeResponse { error_code: 0, mechanisms }))
    }

    fn authenticate(
        &mut self,
        evaluation: Evaluation,
        call: &Call<'_>,
        session: &mut Arc<Session>,
        replies: &mut Replies<'_>,
    ) -> Result<(), RequestError> {
        let mut response = SaslAuthenticateResponse::default();
        match self.apply(evaluation, false, session, replies) {
            Ok((token, lifetime_ms)) => {
                (response.auth_bytes, response.session_lifetime_ms) = (token.into(), lifetime_ms);
                replies.try_ready(|out| call.respond(out, &response))?;
            }
            // A client retries after a closed connection, but not after a rejection.
            Err(error @ SaslError::NoKeys) => self.fail(Reply::close(error.to_string()), replies),
            // As in Kafka, the connection closes without a response.
            Err(error @ SaslError::Unmapped(_)) => self.fail(Reply::close(error.to_string()), replies),
            Err(error) => {
                response.error_code = ErrorCode::SASL_AUTHENTICATION_FAILED.0;
                response.error_message = Some(error.to_string().into());
                let response = Reply::frame(frame(|out| call.respond(out, &response))?);
                self.fail(response.then_close(error.to_string()), replies);
            }
        }
        Ok(())
    }

    /// Returns the server's token, and the session's lifetime in ms or 0.
    fn apply(
        &mut self,
        Evaluation { exchange, step }: Evaluation,
        is_bare: bool,
        session: &mut Arc<Session>,
        replies: &mut Replies<'_>,
    ) -> Result<(Vec<u8>, i64), SaslError> {
        let failed = ErrorCode::SASL_AUTHENTICATION_FAILED;
        match step.inspect_err(|error| self.report_failure(session, Some(&exchange), failed, error))? {
            Step::Continue(token) => {
                self.state = State::Exchange { exchange, is_bare, is_first: false };
                Ok((token, 0))
            }
            Step::Done { token, user, lifetime } => {
                match (&session.principal, Principal { is_token: exchange.uses_token(), ..Principal::user(user) }) {
                    (None, principal) => *session = session.authenticated(principal),
                    (Some(before), principal) if *before == principal => {}
                    (Some(_), _) => {
                        self.report_failure(session, Some(&exchange), failed, &SaslError::ChangedPrincipal);
                        return Err(SaslError::ChangedPrincipal);
                    }
                }

                let ServerExchange { mechanism, revocation, .. } = *exchange;
                if let Some(clients) = &session.clients {
                    let identity = session.identity(session.user(), self.client_id.as_deref());
                    clients.login_succeeded(&identity, mechanism.name());
                }

                replies.close_on(revocation.clone());
                let expires = lifetime.and_then(|lifetime| Instant::now().checked_add(lifetime));
                self.state = State::Authenticated { mechanism, expires, revocation };
                Ok((token, lifetime.map_or(0, |lifetime| lifetime.as_millis() as i64)))
            }
        }
    }

    /// Records a failed login in the audit log, the node's log and the list of clients.
    fn report_failure(
        &self,
        session: &Session,
        exchange: Option<&ServerExchange>,
        error: ErrorCode,
        reason: &dyn Display,
    ) {
        let mechanism = exchange.map(|it| it.mechanism.name());
        if let Some(actor) = &session.actor {
            actor.login_failed(exchange.map_or("", |it| &it.claimed_name), mechanism, &reason.to_string());
        }

        if let Some(clients) = &session.clients {
            let user = exchange.and_then(|it| it.known_user.as_deref()).unwrap_or(session.user());
            let identity = session.identity(user, self.client_id.as_deref());
            clients.login_failed(&FailedLogin { identity, mechanism, error, reason });
        }
    }

    /// Delays the last reply of a reported failure, which slows down the guessing of passwords.
    fn fail(&self, reply: Reply, replies: &mut Replies<'_>) {
        replies.mark_close_logged();
        let delay = tokio::time::sleep(self.server.failure_delay);
        let delayed = async move {
            delay.await;
            reply
        };
        replies.later(delayed, Pipelining::Hold);
    }
}

/// The SASL message in a frame. `None` for a malformed request, and for one of another API.
fn message_in(bytes: &[u8], is_bare: bool) -> Option<Vec<u8>> {
    if is_bare {
        return Some(bytes.to_vec());
    }

    let (header, body_at) = Header::parse(bytes).ok().filter(|(header, _)| header.key == ApiKey::SASL_AUTHENTICATE)?;
    let request = SaslAuthenticateRequest::decode(&mut Reader::new(&bytes[body_at..]), header.version).ok()?;
    Some(request.auth_bytes.into_owned())
}

/// The work for a `login` thread.
fn evaluation(
    server: Arc<SaslServer>,
    mut exchange: Box<ServerExchange>,
    message: Vec<u8>,
    replies: &Replies<'_>,
) -> impl FnOnce() -> Evaluation + Send + use<> {
    let claim = replies.claim(message.len());
    move || {
        let step = server.step(&mut exchange, &message);
        drop(claim);
        Evaluation { exchange, step }
    }
}

/// Responds with ILLEGAL_SASL_STATE to the APIs that a client begins with. Other requests are not decoded.
fn illegal_state(call: &Call<'_>, out: &mut Outgoing) -> Result<(), RequestError> {
    let error_code = ErrorCode::ILLEGAL_SASL_STATE.0;
    match call.header.key {
        ApiKey::API_VERSIONS => call.respond(out, &ApiVersionsResponse { error_code, ..Default::default() }),
        ApiKey::SASL_HANDSHAKE => call.respond(out, &SaslHandshakeResponse { error_code, ..Default::default() }),
        ApiKey::METADATA if call.body.len() <= MAX_MISPLACED_BYTES => {
            let topics = call.request::<MetadataRequest<'_>>()?.topics.into_iter().flatten().map(|topic| {
                let (name, topic_id) = (Some(topic.name.unwrap_or_default()), topic.topic_id);
                MetadataResponseTopic { error_code, name, topic_id, ..Default::default() }
            });
            call.respond(out, &MetadataResponse { error_code, topics: topics.collect(), ..Default::default() })
        }
        key => Err(RequestError::Unauthenticated(key)),
    }
}
