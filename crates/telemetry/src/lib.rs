//! Client telemetry (KIP-714). The broker keeps the last push of each client instance, and reports it with its own metrics.
//!
//! `subscriptions` decides which metrics a client is asked for, `otlp` decodes a push, and `instances` keeps what each has sent.

mod attributes;
mod instances;
mod otlp;
mod subscriptions;

use std::sync::Arc;

use milena_api::Call;
use milena_config::BrokerConfig;
use milena_io::Rng;
use milena_memory::Use;
use milena_metrics::{Collector, Counter, Exposition, Labels};
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::{GetTelemetrySubscriptionsResponse, PushTelemetryRequest};
use milena_protocol::{ErrorCode, Uuid};
use milena_records::{Compression, CompressionError, Decompressor};
use milena_runtime::{Env, ThreadPool};
use parking_lot::Mutex;

use instances::Instances;
use subscriptions::{Subscription, Subscriptions};

/// In the order of preference.
const CODECS: [Compression; 4] = [Compression::Zstd, Compression::Lz4, Compression::Gzip, Compression::Snappy];

/// Whether the node serves its metrics.
pub fn is_exported(config: &BrokerConfig) -> bool {
    config.milena_metrics_listener().is_some_and(|address| !address.is_empty())
}

/// The subscriptions and the clients that use them.
pub struct Telemetry {
    /// Serves the requests one at a time, which bounds the CPU and the memory for decoding.
    pub thread: ThreadPool,
    env: Env,
    metadata: Arc<MetadataCache>,
    max_bytes: i32,
    subscriptions: Mutex<Subscriptions>,
    instances: Mutex<Instances>,
    dropped: Counter,
}

impl Telemetry {
    /// Registers it as a collector of metrics.
    pub fn new(env: &Env, metadata: Arc<MetadataCache>) -> Arc<Self> {
        let max_bytes = metadata.config().telemetry_max_bytes();
        let thread = env.pool("telemetry", 1);
        let instances = Instances::new(env.memory(Use::ClientMetrics)).into();
        let (subscriptions, dropped) = Default::default();
        let telemetry = Self { thread, env: env.clone(), metadata, max_bytes, subscriptions, instances, dropped };
        env.metrics().register(Arc::new(telemetry))
    }

    fn subscription(&self, id: Uuid, call: &Call<'_>) -> Subscription {
        self.subscriptions.lock().of_client(&self.metadata.image(), id, call)
    }

    /// A client without an instance id gets a new one.
    pub fn subscribe(
        &self,
        id: Uuid,
        call: &Call<'_>,
    ) -> Result<GetTelemetrySubscriptionsResponse<'static>, ErrorCode> {
        let id = if id.is_zero() { Uuid::random(|bytes| self.env.rng().fill(bytes)) } else { id };
        let (subscription, now) = (self.subscription(id, call), self.env.monotonic());
        self.instances.lock().touch(id, &subscription, now).on_subscribe(subscription.interval(), now)?;
        Ok(GetTelemetrySubscriptionsResponse {
            client_instance_id: id,
            subscription_id: subscription.id,
            accepted_compression_types: CODECS.iter().map(|codec| codec.id() as i8).collect(),
            push_interval_ms: subscription.interval_ms,
            telemetry_max_bytes: self.max_bytes,
            // Prometheus needs cumulative sums, and they survive a lost push or a change of the broker.
            delta_temporality: false,
            requested_metrics: subscription.prefixes.into_iter().map(Into::into).collect(),
            ..Default::default()
        })
    }

    /// Checks a push, and keeps the metrics that the subscription covers.
    pub fn push(&self, request: &PushTelemetryRequest<'_>, call: &Call<'_>) -> Result<(), ErrorCode> {
        let id = request.client_instance_id;
        if [0, 1].contains(&u128::from_be_bytes(id.to_bytes())) {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let (subscription, now) = (self.subscription(id, call), self.env.monotonic());
        let codec =
            self.instances.lock().touch(id, &subscription, now).on_push(request, subscription.interval(), now)?;
        if request.metrics.len() > self.max_bytes as usize {
            return Err(ErrorCode::TELEMETRY_TOO_LARGE);
        }
        if request.metrics.is_empty() || subscription.prefixes.is_empty() || !is_exported(&self.metadata.config()) {
            return Ok(());
        }
        let mut decompressor = Decompressor::new(self.max_bytes as usize);
        let payload = decompressor.decompress(codec, &request.metrics).map_err(|error| match error {
            CompressionError::LimitExceeded { .. } => ErrorCode::TELEMETRY_TOO_LARGE,
            _ => ErrorCode::INVALID_RECORD,
        })?;
        let client_id = call.header.client_id.as_deref().unwrap_or_default();
        let client =
            Labels::new("client_id", client_id).with("client_instance_id", id).with("user", call.session.user());
        let budget = self.instances.lock().budget(id);
        let pushed = otlp::decode(payload, &client, &|name| subscription.covers(name), budget)
            .ok_or(ErrorCode::INVALID_RECORD)?;
        self.dropped.add(pushed.dropped);
        self.instances.lock().store(id, pushed);
        Ok(())
    }
}

impl Collector for Telemetry {
    fn collect(&self, out: &mut Exposition) {
        out.counter("milena_client_metrics_dropped_total", "Pushed samples that exceed a limit or repeat a series.")
            .value(self.dropped.get());
        self.instances.lock().collect(self.env.monotonic(), out);
    }
}
