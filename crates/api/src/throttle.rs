//! The quotas of one connection. A throttled response leaves at once, and the connection is then muted (KIP-219).

use std::sync::Arc;
use std::time::Duration;

use milena_protocol::ApiKey;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::quotas::{Meter, QuotaTable, Quotas};

/// A connection's quotas. It stays empty while the cluster has none.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<Option<Box<Meters>>>);

/// The meters for one client id and one version of the quotas.
#[derive(Debug)]
struct Meters {
    table: Arc<QuotaTable>,
    client_id: String,
    produce: Option<Meter>,
    fetch: Option<Meter>,
    /// In percent of a second.
    time: Option<Meter>,
    /// The current request comes from a follower.
    is_exempt: bool,
    muted_until: Instant,
}

impl Throttle {
    fn with<R>(&self, access: impl FnOnce(&mut Meters) -> Option<R>) -> Option<R> {
        self.0.lock().as_deref_mut().and_then(access)
    }

    /// Starts a request, and returns its throttle time. `produced` is the size of a Produce request, in bytes.
    pub(crate) fn begin(&self, quotas: &Quotas, user: &str, client_id: &str, produced: Option<usize>) -> i32 {
        let (mut meters, table, now) = (self.0.lock(), quotas.table.load(), Instant::now());
        meters.take_if(|meters| !Arc::ptr_eq(&meters.table, &table) || meters.client_id != client_id);
        let meters = meters.get_or_insert_with(|| {
            let meter = |(key, resource)| {
                let (quota, owner) = table.clients.resolve_with_owner(key, user, client_id)?;
                Some(quotas.reported_meter(quota, resource, owner, now))
            };
            let [produce, fetch, time] =
                [("producer_byte_rate", "Produce"), ("consumer_byte_rate", "Fetch"), ("request_percentage", "Request")]
                    .map(meter);
            let (table, client_id) = (Arc::clone(&table), client_id.to_owned());
            Box::new(Meters { table, client_id, produce, fetch, time, is_exempt: false, muted_until: now })
        });
        meters.is_exempt = false;
        let for_bytes = meters.produce.as_ref().zip(produced).map(|(meter, bytes)| meter.charge(bytes as f64, now));
        for_bytes.max(meters.time.as_ref().map(|meter| meter.bounded_throttle_ms(now))).unwrap_or(0)
    }

    /// Runs a part of a handler, and charges its time.
    pub fn timed<R>(&self, work: impl FnOnce() -> R) -> R {
        let Some(start) = self.with(|meters| meters.time.as_ref().map(|_| Instant::now())) else { return work() };
        let (result, now) = (work(), Instant::now());
        let percent = (now - start).as_secs_f64() * 100.0;
        self.with(|meters| meters.time.as_ref().filter(|_| !meters.is_exempt).map(|meter| meter.charge(percent, now)));
        result
    }

    /// Keeps the time of the current request from being charged.
    pub fn exempt(&self) {
        if let Some(meters) = &mut *self.0.lock() {
            meters.is_exempt = true;
        }
    }

    /// Limit on the record bytes of a Fetch response. A larger one could never pass the quota.
    pub fn max_fetch_bytes(&self) -> i64 {
        self.with(|meters| Some(meters.fetch.as_ref()?.burst() as i64)).unwrap_or(i64::MAX)
    }

    /// Charges the records of a Fetch response and returns 0, or returns the throttle time if it must not be sent.
    pub fn try_charge_fetch(&self, bytes: usize) -> i32 {
        self.with(|meters| Some(meters.fetch.as_ref()?.try_charge(bytes as f64, Instant::now()))).unwrap_or(0)
    }

    /// Delays the connection's next request.
    pub fn mute(&self, throttle_ms: i32) {
        if throttle_ms > 0
            && let Some(meters) = &mut *self.0.lock()
        {
            meters.muted_until = meters.muted_until.max(Instant::now() + Duration::from_millis(throttle_ms as u64));
        }
    }

    pub(crate) fn muted_until(&self) -> Option<Instant> {
        self.with(|meters| Some(meters.muted_until).filter(|until| *until > Instant::now()))
    }
}

/// Raises the throttle time in an encoded response body to at least `throttle_ms`, and returns it. Not for Produce and
/// the APIs that are exempt from quotas.
#[cold]
pub(crate) fn raise_throttle_time(key: ApiKey, version: i16, body: &mut [u8], throttle_ms: i32) -> i32 {
    let (first_version, position) = match key {
        ApiKey::DESCRIBE_QUORUM => return throttle_ms,
        ApiKey::METADATA | ApiKey::OFFSET_COMMIT | ApiKey::OFFSET_FETCH => (3, 0),
        ApiKey::LIST_OFFSETS | ApiKey::JOIN_GROUP => (2, 0),
        ApiKey::FIND_COORDINATOR
        | ApiKey::HEARTBEAT
        | ApiKey::LEAVE_GROUP
        | ApiKey::SYNC_GROUP
        | ApiKey::DESCRIBE_GROUPS
        | ApiKey::LIST_GROUPS => (1, 0),
        ApiKey::OFFSET_DELETE => (0, size_of::<i16>()),
        // It is their last field. From version 2, an empty list of tagged fields follows.
        ApiKey::CREATE_DELEGATION_TOKEN
        | ApiKey::RENEW_DELEGATION_TOKEN
        | ApiKey::EXPIRE_DELEGATION_TOKEN
        | ApiKey::DESCRIBE_DELEGATION_TOKEN => {
            (0, body.len().saturating_sub(size_of::<i32>() + usize::from(version >= 2)))
        }
        _ => (0, 0),
    };
    let field = body.get_mut(position..).and_then(|rest| rest.first_chunk_mut()).filter(|_| version >= first_version);
    let Some(field) = field else { return throttle_ms };
    *field = i32::from_be_bytes(*field).max(throttle_ms).to_be_bytes();
    i32::from_be_bytes(*field)
}
