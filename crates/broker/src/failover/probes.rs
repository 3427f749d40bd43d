//! Sends ApiVersions to the brokers that the controller names, and times the responses. Fetches could not serve for
//! that: not every pair of brokers has them, and their duration depends on their wait and their size. A probe also
//! carries its sender's state, so that the peers can speak for a broker that has gone silent.

use std::cell::Cell;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use milena_isr::TICK;
use milena_metadata::Cluster;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::ApiVersionsRequest;
use milena_protocol::messages::api_versions_request::ProberState;
use milena_replica::storage::Storage;
use milena_rpc::{Peer, RpcError};
use milena_runtime::Env;
use milena_types::{BrokerEpoch, BrokerId};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Failover, Registration};

/// The pause between the probes of a broker that responds promptly, and the longest one after a failure.
const INTERVAL: Duration = Duration::from_millis(500);
/// Short, so that a new connection finds a repaired network or a new address soon.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A response that takes this many ticks may have met the end of a longer pause, so the next probe follows at once.
const NOTABLE_TICKS: u32 = 2;
/// The first version in which the receiver checks that it is the intended node.
const VERSION: i16 = 5;

impl Failover {
    /// Records another broker's probe of this one.
    pub(crate) fn on_probed(&self, cluster: &Cluster, prober: ProberState) {
        if prober.has_returned {
            self.peer_returned.notify_one();
        }

        let id = BrokerId(prober.broker_id);
        let mut state = self.state.lock();
        if state.probers.get(&id) != Some(&prober) {
            state.probers.insert(id, prober);
            state.probers.retain(|id, _| cluster.broker(*id).is_some());
            self.publish(&mut state);
        }
    }

    /// Whether all other active brokers refuse connections, so that this one has probably outlived them.
    pub(crate) fn is_last_broker(&self) -> bool {
        let state = self.state.lock();
        !state.refusing.is_empty() && state.probes.keys().all(|broker| state.refusing.contains(broker))
    }

    /// Starts the `probes` thread once there is another broker, and keeps it until this future is dropped.
    pub(crate) async fn probe_peers(
        self: &Arc<Self>,
        env: &Env,
        metadata: &Arc<MetadataCache>,
        storage: &Arc<Storage>,
    ) {
        loop {
            self.rules_received.notified().await;
            let prober = Prober {
                failover: Arc::clone(self),
                env: env.clone(),
                metadata: Arc::clone(metadata),
                storage: Arc::clone(storage),
            };
            match env
                .spawn_networked("probes", |shutdown| async move { _ = shutdown.unless_requested(prober.run()).await })
            {
                Ok(_task) => std::future::pending().await,
                Err(error) => {
                    tracing::error!(%error, "cannot start the thread that probes other brokers; it will be retried")
                }
            }
        }
    }
}

#[derive(Clone)]
struct Prober {
    failover: Arc<Failover>,
    env: Env,
    metadata: Arc<MetadataCache>,
    storage: Arc<Storage>,
}

impl Prober {
    async fn run(self) {
        let mut tasks = JoinSet::new();
        loop {
            self.failover.change(|state| {
                let named = state.rules.probed.iter().map(|it| (BrokerId(it.broker_id), BrokerEpoch(it.broker_epoch)));
                for broker in named.filter(|broker| self.is_active(*broker)) {
                    state.probes.entry(broker).or_insert_with(|| {
                        tasks.spawn_local(self.clone().watch(broker));
                        None
                    });
                }
            });
            tokio::select! {
                biased;
                Some(ended) = tasks.join_next() => {
                    let broker = ended.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
                    self.failover.change(|state| {
                        state.probes.remove(&broker);
                        state.refusing.remove(&broker);
                        state.told_replaceable.remove(&broker);
                    });
                }
                () = self.failover.rules_received.notified() => {}
            }
        }
    }

    fn is_active(&self, (id, epoch): Registration) -> bool {
        self.metadata.image().cluster().broker(id).is_some_and(|broker| broker.epoch == epoch && broker.is_active())
    }

    /// Probes a broker while it is active, also if a new controller has never heard of it.
    async fn watch(self, broker: Registration) -> Registration {
        let client_id = format!("broker-{}-probe", self.metadata.node.id);
        let mut peer =
            Peer::new(self.env.broker_connector(Default::default()), client_id, TIMEOUT).with_node_id(broker.0.0);
        // A broker that was never reached gives no evidence.
        self.reach(&mut peer, broker).await;
        if self.is_active(broker) {
            tracing::debug!("Reached broker {}, and probing it from now on", broker.0);
        }

        let mut is_calm = true;
        while self.is_active(broker) {
            is_calm &= self.tick(broker, 0);
            self.pause(broker, is_calm).await;
            is_calm = self.time(&mut peer, broker).await < NOTABLE_TICKS;
        }
        broker
    }

    /// Waits until the next probe is due. Writes wait until the broker knows of a new exemption.
    async fn pause(&self, broker: Registration, is_calm: bool) {
        let exempted = self.failover.exempted.notified();
        let has_news = {
            let state = self.failover.state.lock();
            !state.report.is_replaceable_if_dead && state.told_replaceable.contains(&broker)
        };
        _ = timeout(if is_calm && !has_news { INTERVAL } else { TICK }, exempted).await;
    }

    /// Counts a tick, and returns whether the broker was prompt throughout the window.
    fn tick(&self, broker: Registration, waited: u32) -> bool {
        self.failover.change(|state| {
            let delay = state.probes.entry(broker).or_default().get_or_insert_default();
            delay.tick(waited);
            delay.is_clear()
        })
    }

    /// Returns the ticks until the broker has responded. It sends nothing while fast failover is off.
    async fn time(&self, peer: &mut Peer, broker: Registration) -> u32 {
        if !self.failover.state.lock().rules.shrinks_early {
            peer.close();
            return 0;
        }
        let waited = Cell::new(0_u32);
        let count = async {
            while self.is_active(broker) {
                sleep(TICK).await;
                waited.set(waited.get().saturating_add(1));
                self.tick(broker, waited.get());
            }
        };
        tokio::select! {
            biased;
            () = self.reach(peer, broker) => {}
            () = count => {}
        }
        waited.get()
    }

    /// Returns once the broker has responded, or is no longer active.
    async fn reach(&self, peer: &mut Peer, broker: Registration) {
        let mut backoff = TICK;
        while self.is_active(broker) && !self.responds(peer, broker).await {
            // Its name may have led to another node.
            peer.close();
            sleep(backoff).await;
            backoff = INTERVAL.min(backoff * 2);
        }
    }

    /// This broker's state, for a probe of `receiver`.
    fn state_for(&self, receiver: Registration) -> ProberState {
        let id = self.metadata.node.id;
        ProberState {
            broker_id: id.0,
            broker_epoch: BrokerEpoch::to_wire(self.metadata.image().cluster().broker(id).map(|own| own.epoch)),
            ..self.failover.state.lock().tell(receiver)
        }
    }

    async fn responds(&self, peer: &mut Peer, broker @ (id, _): Registration) -> bool {
        let Some(endpoint) = self.metadata.inter_broker_endpoint(id) else { return false };
        let mut own = self.state_for(broker);
        self.failover.add_sync_times(&self.storage, &mut own);
        let request = ApiVersionsRequest {
            client_software_name: "milena".into(),
            client_software_version: env!("CARGO_PKG_VERSION").into(),
            cluster_id: Some(self.metadata.node.cluster_id.as_str().into()),
            node_id: id.0,
            prober: Some(own.clone()),
        };

        let response = peer.call(&endpoint.host, endpoint.port, &request, VERSION).await;
        let refuses =
            matches!(&response, Err(RpcError::Connect { source, .. }) if source.kind() == ErrorKind::ConnectionRefused);
        let has_responded = response.is_ok_and(|response| response.decode().is_ok_and(|body| body.error_code == 0));

        let mut state = self.failover.state.lock();
        _ = if refuses { state.refusing.insert(broker) } else { state.refusing.remove(&broker) };
        if has_responded {
            state.on_told(broker, &own);
        }
        has_responded
    }
}
