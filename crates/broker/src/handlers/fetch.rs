//! Fetch. v5: log start offset. v7: sessions. v9: current leader epoch. v11: rack. v12: flexible, last fetched epoch,
//! diverging epoch. v13: topics by id. v15: replica state. v16: node endpoints. v17: replica directory. v18: high
//! watermark of the replica.
//!
//! A fetch reads each partition's offsets without its lock, returns file ranges rather than bytes, and waits only on
//! the partitions that it names. Records that are not recent are read on another thread, so that the reactor does not
//! block on the disk.

mod context;
mod read;
mod reply;
mod wait;

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use milena_net::{Outgoing, Replies, Reply};
use milena_protocol::ApiKey;

use crate::dispatch;
use crate::registry::{Api, Handler};
use crate::request::{Call, OwnedRequest, RequestError};
use crate::services::Services;

/// Reads records from partitions.
pub const API: Api = Api::new(ApiKey::FETCH, 4..=18, Handler::MaybeDeferred(serve));

/// Serves one request. The response is deferred if there is not enough data yet or the read needs the disk.
///
/// # Errors
/// If the request is malformed or the response is too large to encode.
pub fn serve(call: &Call<'_>, services: &Arc<Services>, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    if call.is_long() {
        dispatch::later(serve_long(OwnedRequest::new(call, replies), Arc::clone(services)), replies);
        return Ok(());
    }
    let fetch = context::open(call, services)?;
    if fetch.isolation_is_refused() {
        return replies.try_ready(|out| reply::refuse_isolation(call, out));
    }
    let mut read = read::read(&fetch, read::Reach::Memory);
    if read.answers(&fetch) {
        replies.try_ready(|out| reply::answer(&fetch, &mut read, &services.fetch_sessions, out))?;
        fetch.recycle();
        return Ok(());
    }
    dispatch::later(wait::answer_later(fetch, Arc::clone(services)), replies);
    Ok(())
}

/// Serves a large request on a `worker` thread, up to the point where it has to wait.
async fn serve_long(request: OwnedRequest, services: Arc<Services>) -> Result<Reply, RequestError> {
    let its_services = Arc::clone(&services);
    let served = services.workers.ask(move || {
        let call = request.call();
        let fetch = context::open(&call, &its_services)?;
        if fetch.isolation_is_refused() {
            let mut out = Outgoing::new();
            return reply::refuse_isolation(&call, &mut out).map(|()| Break(out));
        }
        Ok(wait::answer_from_disk(&fetch, &its_services, false)?.map_or(Continue(fetch), Break))
    });
    let served = served.await.ok_or(RequestError::GivenUp)??;
    match served {
        Break(answer) => Ok(Reply::frame(answer)),
        Continue(fetch) => wait::answer_later(fetch, services).await,
    }
}
