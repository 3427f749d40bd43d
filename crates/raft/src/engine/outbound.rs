//! The requests in flight, at most one per address, and the backoff after a failure.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_types::LeaderEpoch;

use crate::message::Request;
use crate::voters::Address;

/// The backoff doubles with each consecutive failure, this many times.
const MAX_DOUBLINGS: u32 = 3;

#[derive(Debug)]
struct Failures {
    count: u32,
    last: ErrorCode,
    retry_at: Duration,
}

#[derive(Debug)]
pub(super) struct Outbound {
    backoff: Duration,
    in_flight: BTreeMap<Address, Request>,
    failures: BTreeMap<Address, Failures>,
    /// Selects the next controller to ask for the leader.
    pub(super) discovery_cursor: usize,
}

impl Outbound {
    pub(super) fn new(backoff: Duration, random: u64) -> Self {
        let backoff = backoff.max(Duration::from_millis(1));
        let discovery_cursor = usize::from(random as u16);
        Self { backoff, in_flight: BTreeMap::new(), failures: BTreeMap::new(), discovery_cursor }
    }

    /// When a request may be sent; `None` while one is in flight.
    pub(super) fn ready_at(&self, address: &Address) -> Option<Duration> {
        let retry_at = self.failures.get(address).map_or(Duration::ZERO, |failures| failures.retry_at);
        (!self.in_flight.contains_key(address)).then_some(retry_at)
    }

    /// The error of the last request, if it failed.
    pub(super) fn last_error(&self, address: &Address) -> Option<ErrorCode> {
        self.failures.get(address).map(|failures| failures.last)
    }

    /// Whether a Fetch of this epoch is in flight to one of the addresses.
    pub(super) fn is_fetching(&self, addresses: &[Address], epoch: LeaderEpoch) -> bool {
        let mut requests = addresses.iter().filter_map(|address| self.in_flight.get(address));
        requests.any(|request| matches!(request, Request::Fetch(fetch) if fetch.epoch == epoch))
    }

    pub(super) fn start(&mut self, address: &Address, request: Request) {
        debug_assert!(!self.in_flight.contains_key(address), "{request:?} is a second request in flight to {address}");
        self.in_flight.insert(address.clone(), request);
    }

    /// Records the outcome of the request in flight, and returns that request.
    pub(super) fn complete(&mut self, address: &Address, error: Option<ErrorCode>, now: Duration) -> Request {
        if let Some(error) = error {
            self.back_off(address, error, now);
        } else {
            self.failures.remove(address);
        }
        self.in_flight.remove(address).expect("the driver reports one outcome per request")
    }

    pub(super) fn back_off(&mut self, address: &Address, last: ErrorCode, now: Duration) {
        let count = self.failures.get(address).map_or(0, |failures| (failures.count + 1).min(MAX_DOUBLINGS));
        self.failures.insert(address.clone(), Failures { count, last, retry_at: now + self.backoff * (1 << count) });
    }

    /// A voter that has responded that it is not the leader can be asked for its vote at once.
    pub(super) fn clear_discovery_backoffs(&mut self) {
        self.failures.retain(|_, failures| failures.last != ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }

    /// Failures of an earlier epoch or leader say little about the next request.
    pub(super) fn clear_backoffs(&mut self) {
        self.failures.clear();
    }
}
