//! Whether a broker knows that it has not been replaced.
//!
//! The controller moves no coordinator from a broker that it has heard within 2 s, so each contact extends a lease. After a gap, new
//! contact proves nothing: the message may have waited in a socket, and a successor may exist already. The broker then
//! needs a *barrier*, a record that the controller commits at its request. Once the broker has applied the metadata up
//! to that record, it knows every decision from before the request.
//!
//! | state | meaning |
//! |---|---|
//! | valid | The last contact was less than 1.5 s ago, and the broker needs no barrier |
//! | expired | The last contact is older, or the connection has broken since. The next contact makes the lease void |
//! | void | The broker has yet to pass a barrier that it requests after the gap, or after [`Lease::revoke`] |
//!
//! A planned election does not wait for the lease; the successor does, for [`MAX_SILENCE`]. So contact does not extend the lease
//! while the broker has yet to apply the metadata that it had received before.
//!
//! For example, a contact at 1 s extends a valid lease until 2.5 s. The next contact comes at 3 s, so the lease is
//! void. The broker requests a barrier, and the controller responds with the offset 7. The lease is still void
//! when the broker has applied offset 6. With offset 7 it is valid again, until 4.5 s.

use std::collections::VecDeque;
use std::time::Duration;

use milena_types::Offset;

/// The controller's limit on the time between two fetches.
pub const MAX_SILENCE: Duration = Duration::from_secs(2);
/// That limit, less the time for which the controller holds a fetch.
const TERM: Duration = Duration::from_millis(1500);

/// Limit on the images whose times are kept. Further ones share the last time.
const MAX_UNAPPLIED: usize = 64;

/// The number of a barrier. One is under way at a time, and all that wait meanwhile share the next.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Barrier(u64);

#[derive(Debug, Clone, Copy)]
struct Pending {
    requested_at: Duration,
    /// The offset of the barrier's record, once the controller has responded.
    offset: Option<Offset>,
}

/// A broker's lease. All times are on the monotonic clock.
#[derive(Debug, Default)]
pub struct Lease {
    /// The last contact with the controller.
    contact_at: Duration,
    /// When the lease expires without further contact.
    contact_until: Duration,
    /// The lease is void until this barrier is passed.
    needed: Barrier,
    /// The last barrier whose record the broker has applied.
    passed: Barrier,
    /// The barrier after `passed`.
    pending: Option<Pending>,
    /// The last metadata record that the broker has applied.
    applied: Offset,
    /// The last record of each image that it has yet to apply, and when the lease ends until it has.
    unapplied: VecDeque<(Offset, Duration)>,
    is_given_up: bool,
}

impl Lease {
    /// Records the last contact with the controller. The time is `Duration::MAX` on the only voter.
    pub fn on_contact(&mut self, at: Duration) {
        let mut until = at.saturating_add(TERM);
        if self.has_contact(at) {
            // The response may be late, but its request was sent after the previous one had come.
            until = until.min(self.contact_at.saturating_add(MAX_SILENCE));
        } else if at < Duration::MAX {
            // The controller may have replaced this broker during the gap.
            self.revoke();
        }

        self.contact_at = at;
        self.contact_until = until;
    }

    /// Records that the connection to the controller has broken. If the broker also refuses the controller's
    /// connections, its partitions move at once.
    pub fn on_disconnected(&mut self) {
        self.contact_until = Duration::ZERO;
    }

    /// Whether the controller was heard recently.
    pub fn has_contact(&self, now: Duration) -> bool {
        now < self.contact_until
    }

    /// Voids the lease until the next barrier, because the controller may replace this broker now.
    pub fn revoke(&mut self) {
        self.needed = self.next_barrier();
    }

    /// Voids the lease for good, because the broker asks to shut down. Its successors do not wait for it.
    pub fn give_up(&mut self) {
        self.is_given_up = true;
    }

    /// Records that the metadata up to and including `offset` is committed, and on its way to the broker.
    pub fn on_received(&mut self, offset: Offset, now: Duration) {
        if self.unapplied.len() == MAX_UNAPPLIED {
            self.unapplied[MAX_UNAPPLIED - 1].0 = offset;
        } else if offset > self.applied {
            self.unapplied.push_back((offset, self.contact_until.min(now + TERM)));
        }
    }

    /// The time until which the broker has no unknown successor.
    pub fn valid_until(&self) -> Duration {
        if self.is_given_up || !self.has_passed(self.needed) {
            return Duration::ZERO;
        }
        self.unapplied.front().map_or(self.contact_until, |(_, until)| self.contact_until.min(*until))
    }

    /// The first barrier that is not requested yet.
    pub fn next_barrier(&self) -> Barrier {
        Barrier(self.passed.0 + 1 + u64::from(self.pending.is_some()))
    }

    /// Whether the broker has applied the barrier's record.
    pub fn has_passed(&self, barrier: Barrier) -> bool {
        barrier <= self.passed
    }

    /// Requests a barrier unless one is under way, and returns for how long that one has been.
    pub fn request_barrier(&mut self, now: Duration) -> Duration {
        let pending = self.pending.get_or_insert(Pending { requested_at: now, offset: None });
        now.saturating_sub(pending.requested_at)
    }

    /// Whether a barrier is under way.
    pub fn awaits_barrier(&self) -> bool {
        self.pending.is_some()
    }

    /// The barrier that heartbeats must ask for.
    pub fn requested(&self) -> Option<Barrier> {
        self.pending.is_some_and(|pending| pending.offset.is_none()).then_some(Barrier(self.passed.0 + 1))
    }

    /// Records the response to a heartbeat that has asked for `barrier`.
    pub fn on_barrier(&mut self, barrier: Barrier, offset: Offset) {
        if self.requested() == Some(barrier)
            && let Some(pending) = &mut self.pending
        {
            pending.offset = Some(offset);
            // The record may have arrived before the response.
            self.on_applied(self.applied);
        }
    }

    /// Records that the broker has applied the metadata up to and including `offset`.
    pub fn on_applied(&mut self, offset: Offset) {
        self.applied = offset;
        self.unapplied.retain(|(last, _)| *last > offset);

        if let Some(Pending { offset: Some(barrier_offset), .. }) = self.pending
            && barrier_offset <= offset
        {
            self.pending = None;
            self.passed.0 += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Clone, Copy)]
    enum Input {
        Contact(u64),
        Disconnect,
        Revoke,
        Request,
        /// The number of the barrier, and its offset.
        Response(u64, i64),
        Applied(i64),
        /// The last offset of an image, and the time.
        Received(i64, u64),
        GiveUp,
    }
    use Input::*;

    #[test]
    fn after_a_gap_only_an_applied_barrier_that_was_requested_later_restores_the_lease() {
        let rows: [(&[Input], u64); 20] = [
            (&[Received(5, 1000), Contact(1400), Contact(1900)], 2500),
            (&[Received(5, 1000), Contact(1400), Received(6, 1400), Contact(1900), Applied(5)], 2900),
            (&[Received(5, 1000), Contact(1400), Received(6, 1400), Contact(1900), Applied(6)], 3400),
            (&[Received(3, 1000), Contact(1400)], 2900),
            (&[GiveUp, Request, Response(2, 7), Applied(7)], 0),
            (&[], 2500),
            (&[Contact(1400)], 2900),
            (&[Contact(2499)], 3000),
            (&[Contact(2500)], 0),
            (&[Contact(2500), Contact(2600), Applied(9)], 0),
            (&[Contact(2500), Request, Response(2, 7), Applied(6)], 0),
            (&[Contact(2500), Request, Response(2, 7), Applied(7)], 4000),
            (&[Contact(2500), Request, Applied(7), Response(2, 7)], 4000),
            (&[Contact(2500), Request, Response(1, 7), Applied(7)], 0),
            (&[Request, Contact(2500), Response(2, 7), Applied(7)], 0),
            (&[Disconnect], 0),
            (&[Disconnect, Contact(1100)], 0),
            (&[Disconnect, Contact(1100), Request, Response(2, 7), Applied(7)], 2600),
            (&[Revoke, Contact(1100)], 0),
            (&[Revoke, Request, Response(2, -1)], 2500),
        ];
        for (inputs, valid_until_ms) in rows {
            let mut lease = Lease::default();
            for input in [Contact(1000), Request, Response(1, 3), Applied(3)].iter().chain(inputs) {
                match *input {
                    Contact(ms) => lease.on_contact(Duration::from_millis(ms)),
                    Received(offset, ms) => lease.on_received(Offset(offset), Duration::from_millis(ms)),
                    GiveUp => lease.give_up(),
                    Disconnect => lease.on_disconnected(),
                    Revoke => lease.revoke(),
                    Request => _ = lease.request_barrier(Duration::ZERO),
                    Response(number, offset) => lease.on_barrier(Barrier(number), Offset(offset)),
                    Applied(offset) => lease.on_applied(Offset(offset)),
                }
            }
            assert_eq!(lease.valid_until(), Duration::from_millis(valid_until_ms), "{inputs:?}");
        }
    }

    #[test]
    fn the_only_voter_needs_no_barrier() {
        let mut lease = Lease::default();
        lease.on_contact(Duration::MAX);
        assert_eq!(lease.valid_until(), Duration::MAX);
    }
}
