//! Serves the registry's API over HTTP, with the rights of the authenticated client.

use std::sync::Arc;

use milena_api::Policies;
use milena_audit::{Actor, Via};
use milena_http::header::{self, HeaderValue};
use milena_http::{Handler, Peer, StatusCode};
use milena_registry::{ApiError, CONTENT_TYPE, Request, Response, Store, respond};
use milena_runtime::Env;
use milena_schema::STAMP_HEADER;
use tokio::sync::Semaphore;

use super::authenticator::Authenticator;
use super::rights::AclRights;
use super::{RegistryAccess, audit};
use crate::http_client::http_client_address;

const CHALLENGE: &str = r#"Basic realm="schema registry", charset="UTF-8""#;

struct Service {
    store: Arc<Store>,
    authenticator: Authenticator,
    policies: Arc<Policies>,
    audited_writes: Arc<Semaphore>,
}

pub(crate) fn handler(store: Arc<Store>, access: RegistryAccess, policies: Arc<Policies>, env: &Env) -> Handler {
    store.serve();
    let audited_writes = Arc::new(Semaphore::new(audit::MAX_WRITES));
    let authenticator = Authenticator::new(access, Arc::clone(&policies.clients), env);
    let service = Arc::new(Service { store, authenticator, policies, audited_writes });
    Arc::new(move |request| {
        let service = Arc::clone(&service);
        Box::pin(async move { encode(service.serve(&request).await.unwrap_or_else(Response::from)) })
    })
}

impl Service {
    async fn serve(&self, request: &milena_http::Request) -> Result<Response, ApiError> {
        let peer = request.extensions().get::<Peer>().expect("the server adds the peer to every request").address;
        let actor = self.actor(request);
        let principal = self.authenticator.principal(request, actor.as_ref()).await.inspect_err(|error| {
            tracing::debug!(%peer, reason = error.message, "authentication at the schema registry failed");
        })?;
        let rights = Arc::new(AclRights(self.policies.caller(&principal, peer.ip())));
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
        let content_type = request.headers().get(header::CONTENT_TYPE).map(|it| String::from_utf8_lossy(it.as_bytes()));
        let _memory = self.store.admit(request.body()).await?;
        let parsed = Request::parse(request.method().as_str(), target, content_type.as_deref(), request.body())?;
        let Some(actor) = actor else { return Ok(respond(&self.store, parsed, rights).await) };
        let actor = actor.with_principal(Some(principal.to_string()));
        Ok(audit::serve(Arc::clone(&self.store), parsed, rights, actor, Arc::clone(&self.audited_writes)).await)
    }

    fn actor(&self, request: &milena_http::Request) -> Option<Actor> {
        let log = self.policies.audit.as_ref()?;
        let actor = Actor::new(log, Via::Registry, Some(http_client_address(log, request)));
        if let Some(stamp) = request.headers().get(STAMP_HEADER).and_then(|value| value.to_str().ok()) {
            actor.present(stamp);
        }
        Some(actor)
    }
}

fn encode(Response { status, body }: Response) -> milena_http::Response {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = milena_http::response(status, CONTENT_TYPE, body);
    if status == StatusCode::UNAUTHORIZED {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(CHALLENGE));
    }
    response
}
