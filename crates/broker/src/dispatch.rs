//! Routes frames to handlers: parses the header, checks the version range and looks up the API in the registry.

use std::sync::Arc;

use milena_net::{Frames, Outgoing, Peer as NetPeer, Pipelining, Replies, Reply, Service};
use milena_protocol::{ApiKey, reused};

use crate::decided;
use crate::handlers::{api_versions, produce};
use crate::registry::{self, Api, Handler};
use crate::request::{Call, Header, OwnedRequest, RequestError};
use crate::request_log::{self, LoggedRequest};
use crate::services::Services;
use crate::session::Peer;
use crate::storage::Fatal;
use crate::thread_pool::ThreadPool;

/// Limit on Produce requests that are handled as one batch.
const MAX_TAKEN_TOGETHER: usize = 256;

/// The service that handles the requests of all connections.
pub struct Dispatch {
    services: Arc<Services>,
    /// Whether unstable API versions are enabled.
    unstable: bool,
}

impl Dispatch {
    /// Serves requests with `services`.
    pub fn new(services: Arc<Services>) -> Self {
        let unstable = services.config().unstable_api_versions_enable();
        Self { services, unstable }
    }

    fn serve_one(&self, frame: &mut [u8], peer: &Peer, replies: &mut Replies<'_>) -> Result<(), RequestError> {
        let (mut header, body_at) = Header::parse(frame)?;
        if request_log::is_enabled() {
            header.logged = Some(LoggedRequest::begin(&header, frame.len(), peer));
        }
        let call = Call { header, body: &frame[body_at..], peer, claim: None };
        let api = match find(&call.header, self.unstable) {
            Ok(api) => api,
            Err(_) if call.header.key == ApiKey::API_VERSIONS => {
                return replies.try_ready(|out| api_versions::unsupported(&call, out));
            }
            Err(refusal) => return Err(refusal),
        };
        match api.handler {
            Handler::Now(handle) if call.is_long() => {
                let request = OwnedRequest::new(&call, replies);
                later(hand_over(&self.services.workers, request, &self.services, handle), replies);
                Ok(())
            }
            Handler::Now(handle) => replies.try_ready(|out| handle(&call, &self.services, out)),
            Handler::MaybeDeferred(handle) => handle(&call, &self.services, replies),
            Handler::Produce => unreachable!("serve_produce takes every version that is served"),
            Handler::Controller(decide, refuse) => {
                let request = OwnedRequest::new(&call, replies);
                later(decided::answer(request, self.services.controller.clone(), decide, refuse), replies);
                Ok(())
            }
            Handler::Later(handle) => {
                let request = OwnedRequest::new(&call, replies);
                later(handle(request, Arc::clone(&self.services)), replies);
                Ok(())
            }
        }
    }

    /// Handles the leading Produce requests as one batch. Returns `false` when there are none.
    fn serve_produce(
        &self,
        frames: &mut Frames<'_>,
        peer: &Peer,
        replies: &mut Replies<'_>,
    ) -> Result<bool, RequestError> {
        let mut taken = reused!(&'static mut [u8]);
        while taken.len() < MAX_TAKEN_TOGETHER && frames.peek().is_some_and(is_produce) {
            taken.extend(frames.take());
        }
        if taken.is_empty() {
            return Ok(false);
        }
        produce::serve(&mut taken, peer, &self.services, replies)?;
        Ok(true)
    }
}

/// Responds when `answer` completes. Later requests on the connection wait until then.
pub fn later(answer: impl Future<Output = Result<Reply, RequestError>> + 'static, replies: &mut Replies<'_>) {
    let reply = async move { answer.await.unwrap_or_else(|refusal| Reply::close(refusal.to_string())) };
    replies.later(reply, Pipelining::Hold);
}

/// Runs a handler on one of `threads`, for a request that reads files, takes many locks or is large.
///
/// # Errors
/// Those of `handle`.
pub fn hand_over(
    threads: &ThreadPool,
    request: OwnedRequest,
    services: &Arc<Services>,
    handle: fn(&Call<'_>, &Services, &mut Outgoing) -> Result<(), RequestError>,
) -> impl Future<Output = Result<Reply, RequestError>> + use<> {
    let (threads, services) = (threads.clone(), Arc::clone(services));
    let answer = move || {
        let mut out = Outgoing::new();
        handle(&request.call(), &services, &mut out).map(|()| out)
    };
    async move { threads.ask(answer).await.ok_or(RequestError::GivenUp)?.map(Reply::frame) }
}

/// The API that serves a request.
fn find(header: &Header<'_>, unstable: bool) -> Result<&'static Api, RequestError> {
    registry::find(header.key)
        .filter(|api| (*api.versions.start()..=api.newest(unstable)).contains(&header.version))
        .ok_or(RequestError::Unsupported { key: header.key.0, version: header.version })
}

/// Whether a frame is a Produce request of a supported version.
fn is_produce(frame: &[u8]) -> bool {
    let Some(&[k0, k1, v0, v1]) = frame.first_chunk::<4>() else { return false };
    let (key, version) = (i16::from_be_bytes([k0, k1]), i16::from_be_bytes([v0, v1]));
    key == ApiKey::PRODUCE.0 && produce::API.versions.contains(&version)
}

impl Service for Dispatch {
    type Session = Peer;

    fn connect(&self, peer: &NetPeer) -> Peer {
        Arc::new(peer.clone())
    }

    fn serve(&self, peer: &mut Peer, frames: &mut Frames<'_>, replies: &mut Replies<'_>) {
        let served = match self.serve_produce(frames, peer, replies) {
            Ok(false) => frames.take().map_or(Ok(()), |frame| self.serve_one(frame, peer, replies)),
            Ok(true) => Ok(()),
            Err(refusal) => Err(refusal),
        };
        if let Err(refusal) = served {
            replies.close(refusal.to_string());
        }
    }

    fn disconnect(&self, _peer: Peer) {}

    fn reactor_failed(&self) {
        self.services.storage.failures().end(Fatal::Panic { thread: "reactor" });
    }
}

/// Builds a deferred reply that consists of one whole frame.
///
/// # Errors
/// Those of `write`.
pub fn frame(write: impl FnOnce(&mut Outgoing) -> Result<(), RequestError>) -> Result<Reply, RequestError> {
    let mut out = Outgoing::new();
    write(&mut out)?;
    Ok(Reply::frame(out))
}
