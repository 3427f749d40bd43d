//! Passes the registry's changes and denials to the audit log.

use std::sync::Arc;

use milena_audit::{Actor, Event, Outcome};
use milena_registry::{Change, Request, Response, Rights, Store, StoreError, respond, write};
use tokio::sync::Semaphore;

/// Limit on the writes in progress, which outlive their connections.
pub(super) const MAX_WRITES: usize = 16;

const FORBIDDEN: u16 = 403;

/// Serves a request, and records it. `writes` has [`MAX_WRITES`] permits.
pub(super) async fn serve(
    store: Arc<Store>,
    request: Request,
    rights: Arc<dyn Rights>,
    actor: Actor,
    writes: Arc<Semaphore>,
) -> Response {
    if !request.is_write() {
        let (kind, name) = request.resource();
        let response = respond(&store, request, rights).await;
        if response.status == FORBIDDEN {
            actor.access_denied((kind, &name), "read");
        }
        return response;
    }
    let permit = writes.acquire_owned().await;
    // In a task of its own, so that a client cannot hide the outcome by closing its connection.
    let task = tokio::spawn(async move {
        let _permit = permit;
        let (kind, _) = request.resource();
        let (response, change) = write(&store, Arc::new(request), rights).await;
        if let Some(Change { action, scope, details, error_code, may_take_effect }) = change {
            let outcome = match error_code {
                None => Outcome::Success,
                Some(_) if may_take_effect => Outcome::Unknown,
                Some(_) if response.status == FORBIDDEN => Outcome::Denied,
                Some(_) => Outcome::Failure,
            };
            let error = error_code.map(|code| code.to_string());
            let event = Event { action, resource: (kind, &scope), outcome, error: error.as_deref(), client_id: None };
            actor.record(event, &|| details.clone());
        }
        response
    });
    task.await.unwrap_or_else(|_| StoreError::Aborted.into())
}
