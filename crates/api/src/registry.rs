//! A listener's table of APIs. ApiVersions and dispatch read the same table, so the advertised APIs are the served ones.

use std::ops::RangeInclusive;
use std::sync::Arc;

use milena_net::Replies;
use milena_protocol::ApiKey;

use crate::access::{Access, Guarded};
use crate::cost::{Cost, Pool};
use crate::error::RequestError;
use crate::handler::{FromServices, Handler, HandlerFuture, defer, timed};
use crate::request::{Call, OwnedRequest};
use crate::session::Session;

/// The kind of listener that serves an API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    /// For clients and other brokers.
    Broker,
    /// One of `controller.listener.names`.
    Controller,
}

/// Everything about an API but its handler.
#[derive(Debug, Clone)]
pub struct ApiSpec {
    /// The API key.
    pub key: ApiKey,
    /// The stable versions that are served.
    pub versions: RangeInclusive<i16>,
    /// An unstable newest version, served only with `unstable.api.versions.enable`.
    pub unstable: Option<i16>,
    /// The lowest version that ApiVersions advertises. Differs from the served one only for Produce, where a higher
    /// minimum makes old librdkafka versions disable compression.
    pub advertised_min: i16,
    /// Where it is served.
    pub listener: ListenerKind,
    /// Who may use it.
    pub access: Access,
}

impl ApiSpec {
    /// The newest served version. `unstable` is whether unstable versions are enabled.
    pub fn newest(&self, unstable: bool) -> i16 {
        self.unstable.filter(|_| unstable).unwrap_or(*self.versions.end())
    }
}

/// One API with its handler, which uses the state `C`.
pub struct Api<C> {
    /// The API.
    pub spec: ApiSpec,
    cost: Cost<C>,
    handler: Handler<C>,
}

impl<C> Api<C> {
    /// An API that dispatch alone authorizes, so its handler may have any state.
    ///
    /// # Panics
    /// Unless it needs a right on the cluster, or is one of the APIs before authentication. In a constant, that is a
    /// compile error.
    pub const fn new(
        key: ApiKey,
        versions: RangeInclusive<i16>,
        listener: ListenerKind,
        access: Access,
        cost: Cost<C>,
        handler: Handler<C>,
    ) -> Self {
        let is_complete = match access {
            Access::Cluster(_) | Access::ClusterActionOrAlter => true,
            Access::PreAuth => matches!(key, ApiKey::API_VERSIONS | ApiKey::SASL_HANDSHAKE | ApiKey::SASL_AUTHENTICATE),
            Access::PerResource | Access::Forwarded => false,
        };
        assert!(is_complete, "use `Api::per_resource` or `Api::forwarded`");
        Self::with_access(key, versions, listener, access, cost, handler)
    }

    /// An API whose handler authorizes each resource of a request.
    ///
    /// ```
    /// # use {milena_api::*, milena_protocol::ApiKey};
    /// struct Topics;
    /// impl Guarded for Topics {}
    /// let handler = Handler::Now(|_, _, _| Ok(()));
    /// Api::<Topics>::per_resource(ApiKey::METADATA, 0..=0, ListenerKind::Broker, Cost::Size, handler);
    /// ```
    ///
    /// ```compile_fail
    /// # use {milena_api::*, milena_protocol::ApiKey};
    /// struct Topics;
    /// let handler = Handler::Now(|_, _, _| Ok(()));
    /// Api::<Topics>::per_resource(ApiKey::METADATA, 0..=0, ListenerKind::Broker, Cost::Size, handler);
    /// ```
    pub const fn per_resource(
        key: ApiKey,
        versions: RangeInclusive<i16>,
        listener: ListenerKind,
        cost: Cost<C>,
        handler: Handler<C>,
    ) -> Self
    where
        C: Guarded,
    {
        Self::with_access(key, versions, listener, Access::PerResource, cost, handler)
    }

    /// A broker's API that the controller authorizes. Its cost is [`Cost::Admin`].
    pub const fn forwarded(key: ApiKey, versions: RangeInclusive<i16>, handler: Handler<C>) -> Self
    where
        C: Guarded,
    {
        Self::with_access(key, versions, ListenerKind::Broker, Access::Forwarded, Cost::Admin, handler)
    }

    /// All served versions are stable and advertised.
    const fn with_access(
        key: ApiKey,
        versions: RangeInclusive<i16>,
        listener: ListenerKind,
        access: Access,
        cost: Cost<C>,
        handler: Handler<C>,
    ) -> Self {
        let advertised_min = *versions.start();
        Self { spec: ApiSpec { key, versions, unstable: None, advertised_min, listener, access }, cost, handler }
    }

    /// The same API with an unstable newest version.
    pub const fn unstable(mut self, version: i16) -> Self {
        self.spec.unstable = Some(version);
        self
    }

    /// The same API, advertised from `min` on.
    pub const fn advertised_from(mut self, min: i16) -> Self {
        self.spec.advertised_min = min;
        self
    }

    /// The API as a line in the registry of a listener with the services `S`.
    pub fn route<S>(self) -> Route<S>
    where
        C: FromServices<S>,
    {
        let Self { spec, cost, handler } = self;
        let is_batched = matches!(handler, Handler::Batched(_));
        let bind: Bind<S> = Box::new(|services| Arc::new(Bound { cost, handler, state: C::from_services(services) }));
        Route { spec, is_batched, bind }
    }
}

type Bind<S> = Box<dyn FnOnce(&S) -> Arc<dyn Serve>>;

/// One line of a registry.
pub struct Route<S> {
    /// The API.
    pub spec: ApiSpec,
    pub(crate) is_batched: bool,
    pub(crate) bind: Bind<S>,
}

/// A handler together with its state.
pub(crate) trait Serve: Send + Sync {
    /// The items of a request, and its pool if they are too many.
    fn cost(&self, call: &Call<'_>) -> (usize, Pool);

    /// Serves one request of a connection.
    fn serve(&self, call: &Call<'_>, replies: &mut Replies<'_>) -> Result<(), RequestError>;

    /// Like [`serve`](Self::serve), for a request that has been copied already.
    fn serve_owned(&self, request: OwnedRequest, replies: &mut Replies<'_>) -> Result<(), RequestError> {
        self.serve(&request.call(), replies)
    }

    /// Serves consecutive requests of a batched API.
    fn serve_batch(
        &self,
        frames: &mut [&mut [u8]],
        session: &Arc<Session>,
        throttle_ms: i32,
        replies: &mut Replies<'_>,
    ) -> Result<(), RequestError>;

    /// Serves a request without a connection; `None` if the handler needs one.
    fn call(&self, request: OwnedRequest) -> Option<HandlerFuture>;
}

/// An API's cost and handler, with their state.
pub(crate) struct Bound<C> {
    pub(crate) cost: Cost<C>,
    pub(crate) handler: Handler<C>,
    pub(crate) state: C,
}

impl<C: Clone> Bound<C> {
    #[inline]
    fn start(&self, serve: fn(OwnedRequest, C) -> HandlerFuture, request: OwnedRequest, replies: &mut Replies<'_>) {
        let metered = request.metered_session();
        let response = serve(request, self.state.clone());
        match metered {
            Some(session) => defer(timed(response, session), replies),
            None => defer(response, replies),
        }
    }
}

impl<C: Clone + Send + Sync + 'static> Serve for Bound<C> {
    fn cost(&self, call: &Call<'_>) -> (usize, Pool) {
        self.cost.of(call, &self.state)
    }

    fn serve(&self, call: &Call<'_>, replies: &mut Replies<'_>) -> Result<(), RequestError> {
        match self.handler {
            Handler::Now(respond) => replies.try_ready(|out| respond(call, &self.state, out)),
            Handler::MaybeDeferred(serve) => serve(call, &self.state, replies),
            Handler::Later(serve) => {
                self.start(serve, OwnedRequest::new(call, replies), replies);
                Ok(())
            }
            Handler::Batched(_) => unreachable!("dispatch passes the requests of a batched API together"),
        }
    }

    fn serve_owned(&self, request: OwnedRequest, replies: &mut Replies<'_>) -> Result<(), RequestError> {
        let Handler::Later(serve) = self.handler else { return self.serve(&request.call(), replies) };
        self.start(serve, request, replies);
        Ok(())
    }

    fn serve_batch(
        &self,
        frames: &mut [&mut [u8]],
        session: &Arc<Session>,
        throttle_ms: i32,
        replies: &mut Replies<'_>,
    ) -> Result<(), RequestError> {
        let Handler::Batched(serve) = self.handler else { unreachable!("the API is not batched") };
        serve(frames, session, throttle_ms, &self.state, replies)
    }

    fn call(&self, request: OwnedRequest) -> Option<HandlerFuture> {
        match self.handler {
            Handler::Later(serve) => Some(serve(request, self.state.clone())),
            _ => None,
        }
    }
}
