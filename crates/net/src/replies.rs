//! A service's replies, immediate or deferred. The queue orders and polls them.

use std::borrow::Cow;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use milena_security::sasl::Revocation;
use tokio::sync::oneshot;

use crate::admission::Admission;
use crate::frames::Gate;
use crate::limits::{Claim, ReceiveMemory};
use crate::outgoing::TooLong;
use crate::queue::{ReplyLimits, ReplyQueue};
use crate::state::ConnectionEntry;
use crate::{Outgoing, Pipelining, Reply, ReplyTimer, later};

/// The cost at which a connection's turn ends, in items such as partitions. It is about a millisecond of work.
pub const MAX_TURN_COST: usize = 1024;

/// Collects the replies to the frames of one [`Service::serve`](crate::Service::serve) call, in frame order.
pub struct Replies<'a> {
    queue: &'a mut ReplyQueue,
    gate: &'a Gate,
    memory: &'a Arc<ReceiveMemory>,
    /// `None` away from the connection's reactor.
    connection: Option<(&'a Admission, &'a Rc<ConnectionEntry>)>,
    limits: ReplyLimits,
    count: usize,
    charged: usize,
}

impl<'a> Replies<'a> {
    pub(crate) fn new(
        queue: &'a mut ReplyQueue,
        gate: &'a Gate,
        memory: &'a Arc<ReceiveMemory>,
        connection: Option<(&'a Admission, &'a Rc<ConnectionEntry>)>,
        limits: ReplyLimits,
    ) -> Self {
        Self { queue, gate, memory, connection, limits, count: 0, charged: 0 }
    }

    /// Adds `items` to the cost of this call of the service, which is at least one for each frame. Once a turn's calls
    /// have cost more than [`MAX_TURN_COST`], the connection's next call waits for the other connections.
    #[inline]
    pub fn charge(&mut self, items: usize) {
        self.charged = self.charged.saturating_add(items);
    }

    /// Sets the type, below 128, that a [`Stall`](crate::Stall) names for the next replies.
    #[inline]
    pub fn set_request_type(&mut self, request_type: u8) {
        self.queue.set_request_type(request_type);
    }

    /// The cost of the call so far.
    #[inline]
    pub(crate) fn cost(&self) -> usize {
        self.charged.max(self.count)
    }

    /// Counts `bytes` against the receive memory limit. A handler that copies a frame to reply later keeps the claim
    /// with the copy. At the limit, connections that need more memory are not read.
    pub fn claim(&self, bytes: usize) -> Claim {
        Claim::new(self.memory, bytes as u64)
    }

    pub(crate) fn memory(&self) -> &Arc<ReceiveMemory> {
        self.memory
    }

    /// An immediate reply. `write` appends it to the connection's buffer, without a length prefix.
    pub fn ready<R>(&mut self, write: impl FnOnce(&mut Outgoing) -> R) -> R {
        let (result, sealed) = self.queue.append(|out| {
            let mark = out.begin();
            let result = write(out);
            (result, out.seal(mark))
        });
        self.sealed(sealed);
        result
    }

    /// Completes an immediate reply. One that is too long closes the connection.
    #[inline]
    fn sealed(&mut self, sealed: Result<(), TooLong>) {
        if sealed.is_err() {
            self.queue.close(Cow::Borrowed(TooLong::REASON));
        }
        self.count_reply();
    }

    /// Like [`Self::ready`]. After an error nothing is queued, and the frame still needs a reply.
    ///
    /// # Errors
    /// The errors of `write`.
    pub fn try_ready<R, E>(&mut self, write: impl FnOnce(&mut Outgoing) -> Result<R, E>) -> Result<R, E> {
        let (result, sealed) = self.queue.append(|out| {
            let mark = out.begin();
            let result = write(out);
            if result.is_err() {
                out.abandon(mark);
                return (result, Ok(()));
            }
            (result, out.seal(mark))
        });
        if result.is_ok() {
            self.sealed(sealed);
        }
        result
    }

    /// A deferred reply. The connection's task polls `reply`, starting right after this call of the service. Replies to
    /// later frames wait behind it. It is dropped if the connection closes.
    pub fn later(&mut self, reply: impl Future<Output = Reply> + 'static, pipelining: Pipelining) {
        self.queue.push(later::future(reply), pipelining);
        self.count_reply();
    }

    /// Stops serving and reading frames until `done` completes. Earlier replies are still sent. It is not a reply, and
    /// the service need not have taken a frame.
    pub fn hold_until(&mut self, done: impl Future<Output = ()> + 'static) {
        let resumed = async move {
            done.await;
            Reply::none()
        };
        self.queue.push(later::future(resumed), Pipelining::Hold);
        self.gate.shut();
    }

    /// [Holds](Self::hold_until) the connection while a `login` thread runs one `step` of its login, and stops its
    /// deadlines. A first step waits for the turn of the peer's `address`, and the connection closes if the peer leaves
    /// before that. At the next call of the service, the receiver has the result, unless the step has panicked.
    ///
    /// The step's frame must not be taken yet: its size counts against the memory of the logins that wait.
    pub fn hold_for_login<R: Send + 'static>(
        &mut self,
        address: IpAddr,
        is_first: bool,
        step: impl FnOnce() -> R + Send + 'static,
    ) -> oneshot::Receiver<R> {
        let (sender, receiver) = oneshot::channel();
        let (admission, entry) = self.connection.expect("a login is served on its reactor");
        let queue = Arc::clone(&admission.sasl);
        let entry = Rc::clone(entry);
        entry.waits_for_login.set(true);
        self.hold_until(async move {
            entry.waits_for_login_turn.set(true);
            let ticket = if is_first { Some(queue.ticket(address).await) } else { None };
            entry.waits_for_login_turn.set(false);

            let job = move || {
                drop(sender.send(step()));
                drop(ticket);
            };
            queue.pool.call(job).await;
            entry.waits_for_login.set(false);
        });
        receiver
    }

    /// Closes the connection at the revocation of its new login, even if it is idle or replies are outstanding.
    pub fn close_on(&mut self, revocation: Option<Revocation>) {
        let (_, entry) = self.connection.expect("a login is served on its reactor");
        entry.replace_revocation(revocation);
    }

    /// Notes that the service has logged the failed login for which it closes the connection.
    pub fn mark_close_logged(&mut self) {
        let (_, entry) = self.connection.expect("a login is served on its reactor");
        entry.is_close_logged.set(true);
    }

    /// [Holds](Self::hold_until) the connection until `deadline`.
    pub fn mute_until(&mut self, deadline: tokio::time::Instant) {
        self.hold_until(tokio::time::sleep_until(deadline));
    }

    /// Stops `timer` when the latest reply is ready to send.
    pub fn time(&mut self, timer: ReplyTimer) {
        self.queue.time(timer);
    }

    /// Sends no reply for the frame, as for a Produce with acks=0.
    pub fn none(&mut self) {
        self.count_reply();
    }

    /// Stops serving frames, and closes the connection after the queued replies are sent. It may replace the reply to a
    /// frame, or follow the reply to the last one. The reason is logged.
    pub fn close(&mut self, reason: impl Into<Cow<'static, str>>) {
        self.queue.close(reason.into());
        self.count_reply();
    }

    /// Closes the connection immediately. Queued replies may be lost.
    pub fn close_now(&mut self, reason: impl Into<Cow<'static, str>>) {
        self.queue.close_now(reason.into());
        self.count_reply();
    }

    #[inline]
    fn count_reply(&mut self) {
        self.count += 1;
        if !self.queue.may_serve(self.limits) {
            self.gate.shut();
        }
    }

    /// Whether each of `taken` frames has its reply.
    #[inline]
    pub(crate) fn is_complete(&self, taken: usize) -> bool {
        self.count == taken || self.queue.is_shut()
    }
}
