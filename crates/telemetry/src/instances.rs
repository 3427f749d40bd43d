//! The client instances: when each may send its next request, and its last metrics. Times are on the monotonic clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_memory::Share;
use milena_metrics::Exposition;
use milena_protocol::messages::PushTelemetryRequest;
use milena_protocol::{ErrorCode, Uuid};
use milena_records::Compression;

use super::otlp::Pushed;
use super::subscriptions::Subscription;

/// Beyond this, the instance that would expire next is dropped.
const MAX_INSTANCES: usize = 16_384;
/// An instance without its samples, with its places in both trees.
const INSTANCE_BYTES: usize = 256;
/// Limit on the memory for the samples of one instance.
const MAX_INSTANCE_BYTES: usize = 512 << 10;
/// An instance expires after three intervals without a request, and after this time at the earliest.
const MIN_LIFETIME: Duration = Duration::from_secs(60);

/// The protocol state of an instance under one subscription.
#[derive(Default)]
pub(crate) struct Schedule {
    subscription_id: i32,
    /// The last request that was on time.
    last_request: Option<Duration>,
    /// The first push after GetTelemetrySubscriptions may come at any time.
    has_pushed: bool,
    /// The last push failed with an error that requires a new subscription.
    must_subscribe: bool,
    is_terminating: bool,
}

impl Schedule {
    fn is_early(&self, interval: Duration, now: Duration) -> bool {
        self.last_request.is_some_and(|last| now < last + interval)
    }

    pub(crate) fn on_subscribe(&mut self, interval: Duration, now: Duration) -> Result<(), ErrorCode> {
        if !std::mem::take(&mut self.must_subscribe) && self.is_early(interval, now) {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        (self.last_request, self.has_pushed) = (Some(now), false);
        Ok(())
    }

    /// Returns the codec of an acceptable push.
    pub(crate) fn on_push(
        &mut self,
        push: &PushTelemetryRequest<'_>,
        interval: Duration,
        now: Duration,
    ) -> Result<Compression, ErrorCode> {
        if self.is_terminating {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        if self.has_pushed && !push.terminating && self.is_early(interval, now) {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        (self.last_request, self.has_pushed, self.is_terminating) = (Some(now), true, push.terminating);
        let codec = match push.subscription_id == self.subscription_id {
            true => Compression::from_id(push.compression_type.into()).ok_or(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE),
            false => Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID),
        };
        self.must_subscribe = codec.is_err();
        codec
    }
}

#[derive(Default)]
struct Instance {
    schedule: Schedule,
    pushed: Pushed,
    expires: Duration,
}

#[derive(Default)]
pub(crate) struct Instances {
    by_id: BTreeMap<Uuid, Instance>,
    by_expiry: BTreeSet<(Duration, Uuid)>,
    bytes: usize,
    /// Limit on the memory for the samples of all instances.
    max_bytes: usize,
    max_instances: usize,
}

impl Instances {
    /// The instances take up to half of `memory`, and their samples the rest.
    pub(crate) fn new(memory: &Share) -> Self {
        let max_instances = MAX_INSTANCES.min(memory.limit() / 2 / INSTANCE_BYTES);
        Self { max_bytes: memory.limit() - max_instances * INSTANCE_BYTES, max_instances, ..Self::default() }
    }

    /// Extends the life of an instance. It starts anew if it is unknown or its subscription has changed.
    pub(crate) fn touch(&mut self, id: Uuid, subscription: &Subscription, now: Duration) -> &mut Schedule {
        let mut instance =
            self.remove(id).filter(|it| it.schedule.subscription_id == subscription.id).unwrap_or_default();
        self.expire(now, self.max_instances - 1);
        instance.schedule.subscription_id = subscription.id;
        instance.expires = now + MIN_LIFETIME.max(3 * subscription.interval());
        self.by_expiry.insert((instance.expires, id));
        self.bytes += instance.pushed.bytes;
        &mut self.by_id.entry(id).or_insert(instance).schedule
    }

    /// The memory that the next samples of an instance may take.
    pub(crate) fn budget(&self, id: Uuid) -> usize {
        let replaced = self.by_id.get(&id).map_or(0, |instance| instance.pushed.bytes);
        MAX_INSTANCE_BYTES.min((self.max_bytes + replaced).saturating_sub(self.bytes))
    }

    pub(crate) fn store(&mut self, id: Uuid, pushed: Pushed) {
        if let Some(instance) = self.by_id.get_mut(&id) {
            self.bytes = self.bytes + pushed.bytes - instance.pushed.bytes;
            instance.pushed = pushed;
        }
    }

    pub(crate) fn collect(&mut self, now: Duration, out: &mut Exposition) {
        self.expire(now, self.max_instances);
        out.gauge("kafka_server_client_metrics_instance_count", "Clients that use telemetry.").value(self.by_id.len());
        self.by_id.values().for_each(|instance| instance.pushed.collect(out));
    }

    fn expire(&mut self, now: Duration, max_instances: usize) {
        while let Some(&(expires, id)) = self.by_expiry.first()
            && (expires <= now || self.by_id.len() > max_instances)
        {
            self.remove(id);
        }
    }

    fn remove(&mut self, id: Uuid) -> Option<Instance> {
        let instance = self.by_id.remove(&id)?;
        self.by_expiry.remove(&(instance.expires, id));
        self.bytes -= instance.pushed.bytes;
        Some(instance)
    }
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};

    use super::*;

    #[test]
    fn instances_and_their_samples_are_bounded_and_expire() {
        let mut instances = Instances::new(Budget::default().share(Use::ClientMetrics));
        let subscription = Subscription { id: 1, interval_ms: 100, prefixes: BTreeSet::new() };
        for id in (0..MAX_INSTANCES as u128 + 9).map(|number| Uuid::from_bytes(number.to_be_bytes())) {
            instances.touch(id, &subscription, Duration::ZERO);
            instances.store(id, Pushed { bytes: instances.budget(id), ..Pushed::default() });
        }
        assert_eq!((instances.by_id.len(), instances.bytes), (MAX_INSTANCES, 32 << 20));
        instances.expire(MIN_LIFETIME, MAX_INSTANCES);
        assert_eq!((instances.by_id.len(), instances.by_expiry.len(), instances.bytes), (0, 0, 0));
    }
}
