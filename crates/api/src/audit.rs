//! Passes requests and their responses to the audit log. It wraps only the handlers concerned, so other APIs pay nothing.

use std::sync::Arc;

use milena_audit::{Actor, AuditedRequest, is_audited};
use milena_net::Replies;
use milena_protocol::{ApiKey, ErrorCode};

use crate::cost::Pool;
use crate::error::RequestError;
use crate::handler::{HandlerFuture, defer, timed};
use crate::header::Header;
use crate::registry::Serve;
use crate::request::{Call, OwnedRequest};
use crate::session::Session;

/// The handler of an API on a node with an audit log.
pub(crate) fn wrap(key: ApiKey, handler: Arc<dyn Serve>) -> Arc<dyn Serve> {
    if key == ApiKey::API_VERSIONS || is_audited(key) { Arc::new(Audited(handler)) } else { handler }
}

struct Audited(Arc<dyn Serve>);

impl Serve for Audited {
    fn cost(&self, call: &Call<'_>) -> (usize, Pool) {
        self.0.cost(call)
    }

    fn serve(&self, call: &Call<'_>, replies: &mut Replies<'_>) -> Result<(), RequestError> {
        let actor = call.session.actor.as_ref().expect("with an audit log, every connection has an actor");
        let Header { key, version, client_id, .. } = &call.header;
        if *key == ApiKey::API_VERSIONS {
            actor.present(client_id.as_deref().unwrap_or_default());
            return self.0.serve(call, replies);
        }
        let audited = AuditedRequest::new(actor, (*key, *version), client_id.as_deref(), call.body);
        let claim = replies.claim(call.body.len());
        actor.set_in_audited_request(true);
        let response = self.0.call(OwnedRequest::new(call, replies)).expect("audited APIs are asynchronous");
        let response = record(timed(response, Arc::clone(call.session)), audited, Arc::clone(actor));
        // In a task of its own, so that a client cannot hide the outcome by closing its connection.
        let task = tokio::task::spawn_local(async move {
            let _of_the_copy = claim;
            response.await
        });
        defer(Box::pin(async { task.await.map_err(|_| RequestError::Abandoned)? }), replies);
        Ok(())
    }

    fn serve_batch(
        &self,
        _: &mut [&mut [u8]],
        _: &Arc<Session>,
        _: i32,
        _: &mut Replies<'_>,
    ) -> Result<(), RequestError> {
        unreachable!("no batched API is audited")
    }

    /// The broker that has sent such a request records it.
    fn call(&self, request: OwnedRequest) -> Option<HandlerFuture> {
        self.0.call(request)
    }
}

fn record(response: HandlerFuture, mut audited: AuditedRequest, actor: Arc<Actor>) -> HandlerFuture {
    Box::pin(async move {
        let response = response.await;
        actor.set_in_audited_request(false);
        audited.response = match &response {
            Ok(out) => Ok(out.bytes[size_of::<i32>()..].to_vec()),
            Err(RequestError::Forwarding(code)) => Err(*code),
            Err(RequestError::Abandoned | RequestError::Encode(_)) => Err(ErrorCode::NETWORK_EXCEPTION),
            Err(_) => Err(ErrorCode::INVALID_REQUEST),
        };
        // The lines precede the response. There may be thousands, but no audited API runs on a reactor.
        drop(audited);
        response
    })
}
