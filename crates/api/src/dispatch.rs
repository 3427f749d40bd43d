//! Routes frames to handlers: looks up the API, and checks the version, the access rule and the quotas.
//! A request that [costs](crate::cost) too much for a reactor goes to a pool.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use milena_metadata::error_response;
use milena_net::{
    BoundServer, ConnectionEvent, Connections, DetachedReplies, Frames, NetError, Outgoing, Peer, Pipelining, Replies,
    Reply, ReplyErrors, Server, Service, Stall, copy_frame,
};
use milena_protocol::messages::api_versions_response::{ApiVersion, ApiVersionsResponse};
use milena_protocol::{ApiKey, ErrorCode, reused};
use milena_runtime::{Fatal, FatalErrors};
use milena_security::NodeSecurity;

use crate::access::Access;
use crate::audit;
use crate::authenticator::Authenticator;
use crate::budget::check_request;
use crate::cost::{Cost, MAX_INLINE_ITEMS, Pool, Pools};
use crate::error::RequestError;
use crate::handler::{Handler, frame};
use crate::header::{Header, key_and_version, write_response};
use crate::metrics::ReactorMetrics;
use crate::origin::is_from_node;
use crate::policies::Policies;
use crate::registry::{ApiSpec, Bound, ListenerKind, Route, Serve};
use crate::request::{Call, OwnedRequest};
use crate::request_log;
use crate::session::{Principal, Session};
use crate::stall;

/// Limit on the requests that a batched handler gets together.
const MAX_BATCHED_REQUESTS: usize = 256;
/// The bytes of such requests that are too few to cost much, so that their cost is not counted.
const UNCOUNTED_BATCH_BYTES: usize = 32 << 10;
/// The APIs that replication and the quorum need to make progress. The requests that hold the receive memory may be
/// waiting for them. Only the end of a Fetch request shows whether a replica sent it, so those of consumers count too.
const REPLICATION_APIS: [ApiKey; 14] = [
    ApiKey::API_VERSIONS,
    ApiKey::SASL_HANDSHAKE,
    ApiKey::SASL_AUTHENTICATE,
    ApiKey::FETCH,
    ApiKey::LIST_OFFSETS,
    ApiKey::OFFSET_FOR_LEADER_EPOCH,
    ApiKey::WRITE_TXN_MARKERS,
    ApiKey::ADD_PARTITIONS_TO_TXN,
    ApiKey::VOTE,
    ApiKey::BEGIN_QUORUM_EPOCH,
    ApiKey::END_QUORUM_EPOCH,
    ApiKey::FETCH_SNAPSHOT,
    ApiKey::BROKER_HEARTBEAT,
    ApiKey::ALTER_PARTITION,
];

/// Serves the requests of one kind of listener.
pub struct Dispatch {
    /// By API key.
    apis: Vec<Option<BoundApi>>,
    listener: ListenerKind,
    policies: Arc<Policies>,
    on_disconnect: Arc<dyn Fn(&Peer) + Send + Sync>,
    security: Arc<NodeSecurity>,
    /// `None` without a listener.
    connections: Option<Arc<Connections>>,
    /// Rejects the requests that the access rule denies.
    denial: Arc<dyn Serve>,
    pools: Pools,
    fatal: FatalErrors,
}

/// Serves a request that owns its bytes.
type MovedRequest = Box<dyn FnOnce(&mut Replies<'_>) -> Result<(), RequestError> + Send>;

struct BoundApi {
    /// Its versions include the unstable one if that is enabled.
    spec: ApiSpec,
    is_batched: bool,
    handler: Arc<dyn Serve>,
}

impl Dispatch {
    /// Gives each route's handler its state from `services`. `unstable` enables unstable API versions.
    ///
    /// # Panics
    /// If a route is for another kind of listener, or two have the same key.
    pub fn new<S>(
        listener: ListenerKind,
        routes: Vec<Route<S>>,
        services: &S,
        policies: Arc<Policies>,
        unstable: bool,
        pools: Pools,
        fatal: FatalErrors,
    ) -> Self {
        let mut apis: Vec<Option<BoundApi>> = Vec::new();
        for Route { mut spec, is_batched, bind } in routes {
            let (key, index) = (spec.key, spec.key.0 as usize);
            assert_eq!(spec.listener, listener, "{key} is in the wrong registry");
            spec.versions = *spec.versions.start()..=spec.newest(unstable);
            apis.resize_with(apis.len().max(index + 1), || None);
            let handler = if policies.audit.is_some() { audit::wrap(key, bind(services)) } else { bind(services) };
            let earlier = apis[index].replace(BoundApi { spec, is_batched, handler });
            assert!(earlier.is_none(), "{key} is registered twice");
        }
        Self {
            apis,
            listener,
            policies,
            security: Arc::default(),
            connections: None,
            on_disconnect: Arc::new(|_| {}),
            denial: Arc::new(Bound { cost: Cost::Size, handler: Handler::Now(deny), state: () }),
            pools,
            fatal,
        }
    }

    /// Calls `hook` whenever a connection has ended, and again if a pool has served a request of it since.
    #[must_use]
    pub fn on_disconnect(self, hook: impl Fn(&Peer) + Send + Sync + 'static) -> Self {
        Self { on_disconnect: Arc::new(hook), ..self }
    }

    /// Starts serving the connections of `bound`.
    ///
    /// # Errors
    /// When the reactors can't be started.
    // Not inlined, so that the connection loop is compiled in this crate, which is optimized for speed.
    #[inline(never)]
    pub fn listen(self, bound: BoundServer) -> Result<Server, NetError> {
        let security = Arc::clone(bound.security());
        let connections = Some(bound.limits());
        bound.start(Arc::new(Self { security, connections, ..self }))
    }

    /// Serves a request that has no connection of its own: one from this process, or from an Envelope. Only
    /// [`Handler::Later`](crate::Handler::Later) APIs can be called so.
    ///
    /// # Errors
    /// Those that would close a connection.
    pub async fn call(&self, request: OwnedRequest) -> Result<Outgoing, RequestError> {
        let Call { header: Header { key, version, .. }, session, .. } = request.call();
        let api = match self.admit(key, version, session) {
            Err(RequestError::Denied(_)) => return frame(|out| deny(&request.call(), &(), out)),
            admitted => admitted?,
        };
        api.handler.call(request).ok_or(RequestError::Unsupported { key: key.0, version })?.await
    }

    /// The API that serves a request. This is the only way to a handler.
    #[inline]
    fn admit(&self, key: ApiKey, version: i16, session: &Session) -> Result<&BoundApi, RequestError> {
        let api = self.find(key).filter(|api| api.spec.versions.contains(&version));
        match api {
            Some(api) if session.principal.is_some() && !self.policies.has_authorizer() => Ok(api),
            Some(api) => self.authorize(&api.spec, session).map(|()| api),
            None => Err(RequestError::Unsupported { key: key.0, version }),
        }
    }

    #[inline(never)]
    fn authorize(&self, api: &ApiSpec, session: &Session) -> Result<(), RequestError> {
        match api.access {
            Access::PreAuth => Ok(()),
            _ if session.principal.is_none() => Err(RequestError::Unauthenticated(api.key)),
            _ if !self.policies.is_ready_for(session) => Err(RequestError::AclsNotLoaded),
            access => access.check(&session.caller).map_err(|_| RequestError::Denied(api.key)),
        }
    }

    /// Charges a request to its quotas, and returns its throttle time.
    fn charge(&self, header: &Header<'_>, frame: &[u8], session: &Session) -> i32 {
        let client_id = header.client_id.as_deref().unwrap_or_default();
        let produced = (header.key == ApiKey::PRODUCE).then_some(frame.len());
        let throttle_ms = session.throttle.begin(&self.policies.quotas, session.user(), client_id, produced);
        // Only the handler of a Fetch knows whether it comes from a follower.
        if header.key != ApiKey::FETCH {
            session.throttle.mute(throttle_ms);
        }
        throttle_ms
    }

    #[inline]
    fn find(&self, key: ApiKey) -> Option<&BoundApi> {
        self.apis.get(usize::try_from(key.0).ok()?)?.as_ref()
    }

    /// Serves the first frame, and with it the following ones of the same batched API, up to the first that is
    /// throttled.
    fn serve_next<const HAS_QUOTAS: bool>(
        &self,
        frames: &mut Frames<'_>,
        session: &Arc<Session>,
        metrics: &ReactorMetrics,
        replies: &mut Replies<'_>,
    ) -> Result<(), RequestError> {
        if HAS_QUOTAS && let Some(deadline) = session.throttle.muted_until() {
            replies.mute_until(deadline);
            return Ok(());
        }
        let Some(frame) = frames.take() else { return Ok(()) };
        stall::note_request(frame, session, replies);
        let admitted = key_and_version(frame).map(|(key, version)| self.admit(key, version, session));
        if let Some(Ok(api)) = admitted
            && api.is_batched
        {
            let is_same = |(key, version)| key == api.spec.key && api.spec.versions.contains(&version);
            let mut taken = reused!(&'static mut [u8]);
            let charge = |frame: &[u8]| match HAS_QUOTAS {
                true => Header::parse(frame).map_or(0, |(header, _)| self.charge(&header, frame, session)),
                false => 0,
            };
            let mut throttle_ms = charge(frame);
            let mut bytes = 0;
            let mut cost = |frame: &[u8]| {
                bytes += frame.len();
                if bytes <= UNCOUNTED_BATCH_BYTES { 0 } else { frame_cost(&*api.handler, frame, session) }
            };
            let mut items = cost(frame);
            taken.push(frame);
            while throttle_ms == 0
                && taken.len() < MAX_BATCHED_REQUESTS
                && let Some(next) = frames.peek()
                && key_and_version(next).is_some_and(is_same)
                && let total @ ..=MAX_INLINE_ITEMS = items.saturating_add(cost(next))
            {
                items = total;
                taken.extend(frames.take().inspect(|frame| throttle_ms = charge(frame)));
            }
            let metrics = metrics.of(api.spec.key, session);
            let started = metrics.begin(taken.len() as u64);
            let mut serve = || match items {
                ..=MAX_INLINE_ITEMS => {
                    replies.charge(items);
                    api.handler.serve_batch(&mut taken, session, throttle_ms, replies)
                }
                _ => {
                    self.move_records(&api.handler, taken[0], session, throttle_ms, replies);
                    Ok(())
                }
            };
            if HAS_QUOTAS {
                session.throttle.timed(serve)?
            } else {
                serve()?
            }
            let version = key_and_version(taken[0]).map_or(0, |(_, version)| version);
            metrics.end(version, taken.len() as u64, started, replies);
            // At once, so that the next records do not wait in the receive memory.
            if throttle_ms > 0
                && let Some(deadline) = session.throttle.muted_until()
            {
                replies.mute_until(deadline);
            }
            return Ok(());
        }
        let (mut header, body_at) = Header::parse(frame)?;
        if request_log::is_enabled() {
            header.logged = Some(header.begin_logging(frame.len(), session));
        }
        if HAS_QUOTAS && self.find(header.key).is_some_and(|api| !api.spec.access.is_exempt_from_quotas()) {
            header.throttle_ms = Some(self.charge(&header, frame, session));
        } else if HAS_QUOTAS && matches!(admitted, Some(Err(RequestError::Denied(_)))) {
            // Only nodes are exempt. These responses may have no throttle time.
            self.charge(&header, frame, session);
        }
        let call = Call { header, body: &frame[body_at..], session, claim: None };
        let started = metrics.of(call.header.key, session).begin(1);
        match admitted.expect("a header has a key and a version") {
            Ok(api) if call.header.throttle_ms.is_some() => {
                session.throttle.timed(|| self.serve_call(&api.handler, &call, replies))
            }
            Ok(api) => self.serve_call(&api.handler, &call, replies),
            Err(RequestError::Denied(_)) => session.throttle.timed(|| self.serve_call(&self.denial, &call, replies)),
            Err(error) => match self.find(call.header.key).filter(|api| api.spec.key == ApiKey::API_VERSIONS) {
                Some(api) => return replies.try_ready(|out| unsupported_api_versions(&call, &api.spec, out)),
                None => Err(error),
            },
        }?;
        metrics.of(call.header.key, session).end(call.header.version, 1, started, replies);
        Ok(())
    }

    /// Serves a request on this reactor if it is cheap, and otherwise in its pool.
    #[inline]
    fn serve_call(
        &self,
        handler: &Arc<dyn Serve>,
        call: &Call<'_>,
        replies: &mut Replies<'_>,
    ) -> Result<(), RequestError> {
        let (items, pool) = handler.cost(call);
        if items > MAX_INLINE_ITEMS {
            self.move_call(handler, pool, call, replies);
            return Ok(());
        }

        replies.charge(items);
        handler.serve(call, replies)
    }

    #[cold]
    fn move_call(&self, handler: &Arc<dyn Serve>, pool: Pool, call: &Call<'_>, replies: &mut Replies<'_>) {
        let is_replication = self.find(call.header.key).is_some_and(|api| is_from_node(call, api.spec.access));
        let pool = if is_replication { Pool::Replication } else { pool };

        let handler = Arc::clone(handler);
        let request = OwnedRequest::new(call, replies);
        // Nodes must be able to say everything that the cluster's size requires.
        let is_of_node =
            is_replication || self.find(call.header.key).is_some_and(|api| api.spec.access.is_only_for_nodes());
        let serve = Box::new(move |replies: &mut Replies<'_>| {
            if !is_of_node {
                let call = request.call();
                check_request(&call.header, call.body, call.session)?;
            }
            handler.serve_owned(request, replies)
        });
        self.move_to(pool, call.session, serve, replies);
    }

    /// Moves one large request of a batched API.
    #[cold]
    fn move_records(
        &self,
        handler: &Arc<dyn Serve>,
        frame: &[u8],
        session: &Arc<Session>,
        throttle_ms: i32,
        replies: &mut Replies<'_>,
    ) {
        let (handler, client) = (Arc::clone(handler), Arc::clone(session));
        let (mut frame, claim) = (copy_frame(frame), replies.claim(frame.len()));
        let serve = Box::new(move |replies: &mut Replies<'_>| {
            let _of_the_copy = claim;
            let (header, body_at) = Header::parse(&frame)?;
            check_request(&header, &frame[body_at..], &client)?;
            handler.serve_batch(&mut [&mut frame], &client, throttle_ms, replies)
        });
        self.move_to(Pool::Request, session, serve, replies);
    }

    /// Runs `serve` in a pool. The connection's later requests wait for its reply, so they cannot overtake it.
    fn move_to(&self, pool: Pool, session: &Arc<Session>, serve: MovedRequest, replies: &mut Replies<'_>) {
        let (session, detached) = (Arc::clone(session), DetachedReplies::new(replies));
        let (policies, on_disconnect) = (Arc::clone(&self.policies), Arc::clone(&self.on_disconnect));

        let reply = self.pools.get(pool).call(async move || {
            let reply = detached.collect(|replies| {
                if let Err(error) = session.throttle.timed(|| serve(replies)) {
                    policies.requests.rejected.add(1);
                    replies.close(error.to_string());
                }
                // The handler may have left state for a connection whose cleanup has already run.
                if session.has_ended.load(SeqCst) {
                    on_disconnect(&session.peer);
                }
            });
            reply.await
        });

        let abandoned = || Reply::close(RequestError::Abandoned.to_string());
        replies.later(async move { reply.await.map_or_else(abandoned, Reply::from) }, Pipelining::Hold);
    }

    #[cold]
    fn count(&self, peer: &Peer, event: Option<ConnectionEvent>) {
        if let Some((connections, event)) = self.connections.as_ref().zip(event) {
            connections.count(&peer.listener, event);
        }
    }
}

/// The items of a request of a batched API. Its handler rejects a malformed header.
fn frame_cost(handler: &dyn Serve, frame: &[u8], session: &Arc<Session>) -> usize {
    let Ok((header, body_at)) = Header::parse(frame) else { return 0 };
    handler.cost(&Call { header, body: &frame[body_at..], session, claim: None }).0
}

/// Fails a whole request with CLUSTER_AUTHORIZATION_FAILED.
fn deny(call: &Call<'_>, (): &(), out: &mut Outgoing) -> Result<(), RequestError> {
    let (key, code) = (call.header.key, ErrorCode::CLUSTER_AUTHORIZATION_FAILED);
    let body = error_response(key, call.header.version, call.body, code).map_err(|_| RequestError::Denied(key))?;
    if let Some(logged) = &call.header.logged {
        logged.responded(&|visit| visit(code.0));
    }
    out.note_error(key.0, code.0);
    call.forward_response(out, &body)
}

/// Responds to an unsupported version of ApiVersions with a v0 response that lists only that API, so that the client can
/// retry.
fn unsupported_api_versions(call: &Call<'_>, spec: &ApiSpec, out: &mut Outgoing) -> Result<(), RequestError> {
    let api = ApiVersion { api_key: spec.key.0, min_version: spec.advertised_min, max_version: *spec.versions.end() };
    let response =
        ApiVersionsResponse { error_code: ErrorCode::UNSUPPORTED_VERSION.0, api_keys: vec![api], ..Default::default() };
    write_response(&Header { version: 0, ..call.header.detached() }, out, &response).map(drop)
}

/// The state of one connection.
pub struct Client {
    session: Arc<Session>,
    /// `None` on a listener without SASL.
    sasl: Option<Box<Authenticator>>,
    metrics: Arc<ReactorMetrics>,
}

impl Service for Dispatch {
    type Session = Client;

    fn reject_after(&self, peer: &Peer) -> Option<Duration> {
        let quotas =
            Some(&self.policies.quotas).filter(|it| it.is_any_set() && self.listener == ListenerKind::Broker)?;
        let delay = quotas.charge_connection(peer.remote.ip())?;
        tracing::debug!(peer = %peer.remote, "rejected a connection: the address exceeds its connection_creation_rate");
        Some(delay)
    }

    fn connect(&self, peer: &Peer, user: Option<String>) -> Client {
        let listener = self.security.listener(&peer.listener).expect("a bound listener has valid settings");
        let sasl =
            listener.as_ref().and_then(|it| it.sasl()).map(|server| Box::new(Authenticator::new(Arc::clone(server))));
        let session = self.policies.session(peer.clone(), sasl.is_none().then_some(Principal::ANONYMOUS));
        let session = session.audited(self.policies.actor(peer).as_ref());
        let session = match user {
            Some(user) if sasl.is_none() => session.authenticated(Principal::user(user)),
            _ => Arc::new(session),
        };
        self.count(peer, (listener.is_some() && sasl.is_none()).then_some(ConnectionEvent::Authenticated));
        let metrics = self.policies.requests.reactor(self.listener, peer.reactor);
        Client { session, sasl, metrics }
    }

    fn handshake_failed(&self, peer: &Peer, error: &std::io::Error) {
        if let Some(actor) = self.policies.actor(peer) {
            actor.login_failed("", Some("TLS"), &error.to_string());
        }
    }

    fn moved(&self, client: &mut Client, peer: &Peer) {
        client.metrics = self.policies.requests.reactor(self.listener, peer.reactor);
    }

    fn unauthenticated_frame_limit(&self, Client { session, sasl, .. }: &Client) -> Option<usize> {
        sasl.as_ref().filter(|_| session.principal.is_none()).map(|sasl| sasl.max_frame_bytes())
    }

    fn serve(
        &self,
        Client { session, sasl, metrics }: &mut Client,
        frames: &mut Frames<'_>,
        replies: &mut Replies<'_>,
    ) {
        let served = if let Some(sasl) = sasl
            && !sasl.passes(frames)
        {
            let had_principal = session.principal.is_some();
            let served = sasl.serve(frames, session, replies);
            self.count(&session.peer, sasl.outcome(had_principal));
            served
        } else if self.policies.quotas.is_any_set() {
            self.serve_next::<true>(frames, session, metrics, replies)
        } else {
            self.serve_next::<false>(frames, session, metrics, replies)
        };
        if let Err(error) = served {
            self.policies.requests.rejected.add(1);
            replies.close(error.to_string());
        }
    }

    fn count_errors(&self, errors: &ReplyErrors) {
        self.policies.requests.errors.lock().merge(errors);
    }

    fn stalled(&self, client: &Client, stall: &Stall) {
        stall::warn(stall, &client.session);
    }

    fn may_use_reserve(&self, head: &[u8]) -> bool {
        head.first_chunk().is_some_and(|key| REPLICATION_APIS.contains(&ApiKey(i16::from_be_bytes(*key))))
    }

    fn may_revoke(&self, request_type: u8) -> bool {
        ApiKey(request_type.into()) == ApiKey::ALTER_USER_SCRAM_CREDENTIALS
    }

    fn disconnect(&self, Client { session, sasl, .. }: Client) {
        if let Some(sasl) = sasl {
            sasl.on_disconnect(&session);
        }
        session.has_ended.store(true, SeqCst);
        (self.on_disconnect)(&session.peer);
    }

    fn reactor_failed(&self) {
        self.fatal.report(Fatal::Panic { thread: "reactor".into() });
    }
}

#[cfg(test)]
mod tests {
    use milena_runtime::Env;

    use super::*;
    use crate::{Api, Operation};

    const AUTHORIZER: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";

    fn dispatch(overrides: &[&str]) -> Dispatch {
        let mut settings = milena_config::Settings::new();
        overrides.iter().for_each(|text| settings.override_flag(text).unwrap());
        let policies = Policies::new(&Env::real(), &milena_config::BrokerConfig::load(&settings).unwrap(), None);
        let route = |key, access| {
            let handler = Handler::Later(|_, ()| Box::pin(async { Ok(Outgoing::new()) }));
            Api::new(key, 1..=1, ListenerKind::Broker, access, Cost::Size, handler).route()
        };
        let batched = Handler::Batched(|_, _, _, (), _| Ok(()));
        let routes = vec![
            Api::per_resource(ApiKey::PRODUCE, 1..=1, ListenerKind::Broker, Cost::Size, batched).route(),
            route(ApiKey::API_VERSIONS, Access::PreAuth),
            route(ApiKey::DESCRIBE_LOG_DIRS, Access::Cluster(Operation::Describe)),
            route(ApiKey::ALTER_REPLICA_LOG_DIRS, Access::Cluster(Operation::Alter)),
        ];
        let env = Env::real();
        Dispatch::new(ListenerKind::Broker, routes, &(), policies, false, Pools::new(&env), env.fatal().clone())
    }

    /// Which of the four APIs a principal is admitted to.
    fn admitted(dispatch: &Dispatch, principal: Option<Principal>) -> [bool; 4] {
        let address = ([127, 0, 0, 1], 1).into();
        let peer = Peer { id: 0, listener: "CONTROLLER".into(), local: address, remote: address, reactor: 0 };
        let session = dispatch.policies.session(peer, principal);
        [ApiKey::API_VERSIONS, ApiKey::PRODUCE, ApiKey::DESCRIBE_LOG_DIRS, ApiKey::ALTER_REPLICA_LOG_DIRS]
            .map(|key| dispatch.admit(key, 1, &session).is_ok())
    }

    #[test]
    fn before_authentication_only_pre_auth_apis_are_admitted_and_produce_is_not() {
        assert_eq!(admitted(&dispatch(&[]), None), [true, false, false, false]);
    }

    #[test]
    fn replication_may_use_the_memory_reserve_and_produce_may_not() {
        let may = |key: ApiKey| dispatch(&[]).may_use_reserve(&key.0.to_be_bytes());
        assert_eq!(
            [ApiKey::API_VERSIONS, ApiKey::FETCH, ApiKey::WRITE_TXN_MARKERS, ApiKey::PRODUCE].map(may),
            [true, true, true, false]
        );
        assert!(!dispatch(&[]).may_use_reserve(&[0]));
    }

    #[test]
    fn cluster_operations_are_checked_if_there_is_an_authorizer() {
        assert_eq!(admitted(&dispatch(&[]), Some(Principal::ANONYMOUS)), [true; 4]);
        let checked = dispatch(&[AUTHORIZER]);
        let describe = milena_protocol::messages::AccessControlEntryRecord {
            resource_type: 4,
            resource_name: "kafka-cluster".into(),
            pattern_type: 3,
            principal: "User:*".into(),
            host: "*".into(),
            operation: 8,
            permission_type: 3,
            ..Default::default()
        };
        checked.policies.publish(&milena_metadata::Image::default().apply(&[describe.into()]).unwrap().0);
        assert_eq!(admitted(&checked, Some(Principal::ANONYMOUS)), [true, true, true, false]);
    }

    #[test]
    fn until_the_acls_are_loaded_only_super_users_on_early_listeners_are_admitted() {
        let with = |settings| admitted(&dispatch(settings), Some(Principal::ANONYMOUS));
        assert_eq!(with(&[AUTHORIZER, "allow.everyone.if.no.acl.found=true"]), [true, false, false, false]);
        assert_eq!(with(&[AUTHORIZER, "super.users=User:a; User:ANONYMOUS"]), [true; 4]);
        assert_eq!(
            with(&[AUTHORIZER, "super.users=User:ANONYMOUS", "early.start.listeners=PLAINTEXT"]),
            [true, false, false, false]
        );
    }
}
