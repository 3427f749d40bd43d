//! The kinds of handlers, and how each gets the state that it uses.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use milena_net::{Outgoing, Pipelining, Replies, Reply};
use milena_runtime::ThreadPool;

use crate::access::Guarded;
use crate::error::RequestError;
use crate::request::{Call, OwnedRequest};
use crate::session::Session;

/// The future of an asynchronous handler, with the response frame. It stays on its thread.
pub type HandlerFuture = Pin<Box<dyn Future<Output = Result<Outgoing, RequestError>>>>;

type Respond<C> = fn(&Call<'_>, &C, &mut Outgoing) -> Result<(), RequestError>;
type BoundRespond = Box<dyn FnOnce(&Call<'_>, &mut Outgoing) -> Result<(), RequestError> + Send>;
type ServeBatch<C> = fn(&mut [&mut [u8]], &Arc<Session>, i32, &C, &mut Replies<'_>) -> Result<(), RequestError>;

/// How an API is served, on its reactor or in a pool as its [`Cost`](crate::Cost) decides. `C` is the state that the handler uses.
pub enum Handler<C> {
    /// Responds immediately from memory, reading the frame in the receive buffer.
    Now(Respond<C>),
    /// Asynchronous, with its own copy of the frame. Later requests on the connection wait.
    Later(fn(OwnedRequest, C) -> HandlerFuture),
    /// Responds immediately or later, as the handler decides.
    MaybeDeferred(fn(&Call<'_>, &C, &mut Replies<'_>) -> Result<(), RequestError>),
    /// Takes the frames of consecutive requests from one wake-up together, and gives each a reply. The number is the
    /// throttle time of the last one, in ms.
    Batched(ServeBatch<C>),
}

/// State that a handler takes from the listener's services `S`, once at startup. Tuples combine several.
pub trait FromServices<S>: Clone + Send + Sync + 'static {
    /// Takes the state.
    fn from_services(services: &S) -> Self;
}

macro_rules! tuples {
    ($(($($part:ident),*))*) => {$(
        impl<S, $($part: FromServices<S>),*> FromServices<S> for ($($part,)*) {
            #[allow(clippy::unused_unit, reason = "the empty tuple")]
            fn from_services(_services: &S) -> Self {
                ($($part::from_services(_services),)*)
            }
        }

        impl<$($part: Guarded),*> Guarded for ($($part,)*) {}
    )*};
}

tuples!(()(A, B)(A, B, C)(A, B, C, D)(A, B, C, D, E)(A, B, C, D, E, F));

/// Responds when `response` completes. Later requests on the connection wait until then.
pub fn later(response: impl Future<Output = Result<Reply, RequestError>> + 'static, replies: &mut Replies<'_>) {
    let reply = async move { response.await.unwrap_or_else(|error| Reply::close(error.to_string())) };
    replies.later(reply, Pipelining::Hold);
}

/// Like [`later`], for a response that is a whole frame.
pub fn defer(response: HandlerFuture, replies: &mut Replies<'_>) {
    later(async move { response.await.map(Reply::frame) }, replies);
}

/// Charges the time that `response` is polled for to the request quota of `session`.
pub(crate) fn timed(mut response: HandlerFuture, session: Arc<Session>) -> HandlerFuture {
    Box::pin(poll_fn(move |cx| session.throttle.timed(|| response.as_mut().poll(cx))))
}

/// Runs a handler on one of `threads`, for a request that may block.
pub fn run_on<C: Clone + Send + 'static>(
    threads: &ThreadPool,
    request: OwnedRequest,
    state: &C,
    respond: Respond<C>,
) -> HandlerFuture {
    let state = state.clone();
    run_boxed(threads.clone(), request, Box::new(move |call, out| respond(call, &state, out)))
}

/// Not generic, so that it is not compiled for the state of each handler.
fn run_boxed(threads: ThreadPool, request: OwnedRequest, respond: BoundRespond) -> HandlerFuture {
    Box::pin(async move {
        let response = threads.call(move || {
            let call = request.call();
            call.session.throttle.timed(|| frame(|out| respond(&call, out)))
        });
        response.await.ok_or(RequestError::Abandoned)?
    })
}

/// Builds a deferred response.
///
/// # Errors
/// The errors of `write`.
pub fn frame(write: impl FnOnce(&mut Outgoing) -> Result<(), RequestError>) -> Result<Outgoing, RequestError> {
    let mut out = Outgoing::new();
    write(&mut out).map(|()| out)
}
