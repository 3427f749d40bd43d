//! Fast failover: finds the brokers whose process has probably ended. The controller decides what follows from that.
//!
//! The evidence is that a broker has no heartbeat connection to the active controller, and refuses connections at an
//! address where this controller has reached it before. That last condition rules out a lasting rule of a firewall, and
//! an advertised address that only clients can use. Standby controllers establish it in advance.
//!
//! If another broker refuses connections at the same time, the network is the likelier cause, and the sessions decide.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_metadata::Endpoint;
use milena_quorum::MetadataLog;
use milena_rpc::Connector;
use milena_types::{BrokerEpoch, BrokerId, Offset};
use parking_lot::Mutex;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::controller::HeartbeatConnections;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The first pause between two probes. A dying process may close its listener after its connections.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_SUSPECT_BACKOFF: Duration = Duration::from_millis(250);
const MAX_UNREACHED_BACKOFF: Duration = Duration::from_secs(60);
/// Limit on the other brokers that are probed when one refuses.
const MAX_COMPARED: usize = 8;
/// How long their refusals are awaited. Only a silent broker delays a failover by this much.
const COMPARE_TIMEOUT: Duration = Duration::from_millis(100);

type Registration = (BrokerId, BrokerEpoch);
/// The IP address and port at which each watched broker has accepted a connection.
type Reached = Arc<Mutex<BTreeMap<Registration, (String, u16)>>>;

/// One task for each unfenced broker in another process.
pub(super) struct Probes {
    /// `None` if fast failover is off.
    connector: Option<Arc<dyn Connector>>,
    /// The name of the listener between brokers.
    preferred_listener: String,
    connections: HeartbeatConnections,
    followed_offset: Offset,
    watched: BTreeMap<Registration, AbortHandle>,
    reached: Reached,
    /// Each ends with a refusal.
    tasks: JoinSet<Watch>,
}

impl Probes {
    pub(super) fn new(
        connector: Option<Arc<dyn Connector>>,
        preferred_listener: String,
        connections: HeartbeatConnections,
    ) -> Self {
        let (watched, tasks) = (BTreeMap::new(), JoinSet::new());
        Self {
            connector,
            preferred_listener,
            connections,
            followed_offset: Offset::ZERO,
            watched,
            reached: Reached::default(),
            tasks,
        }
    }

    /// Matches the tasks to the committed metadata.
    pub(super) fn follow(&mut self, log: &MetadataLog) {
        let Some(connector) = &self.connector else { return };
        self.connections.set_active(log.active_epoch().is_some());
        if !log.has_caught_up()
            || std::mem::replace(&mut self.followed_offset, log.loaded_offset()) == log.loaded_offset()
        {
            return;
        }
        let cluster = log.image().cluster();
        let is_gone = |&(id, epoch): &Registration| cluster.broker(id).is_none_or(|it| it.fenced || it.epoch != epoch);
        self.watched.extract_if(.., |registration, _| is_gone(registration)).for_each(|(_, task)| task.abort());
        self.reached.lock().retain(|registration, _| !is_gone(registration));
        for broker in cluster.brokers().filter(|broker| !broker.fenced && broker.id != log.options().node_id) {
            let registration = (broker.id, broker.epoch);
            self.watched.entry(registration).or_insert_with(|| {
                let others = cluster.brokers().filter(|other| other.id != broker.id).flat_map(|other| &other.listeners);
                let listeners = own_listeners(&broker.listeners, &self.preferred_listener, others);
                let (connector, connections) = (Arc::clone(connector), self.connections.clone());
                let reached = Arc::clone(&self.reached);
                self.tasks.spawn_local(async move {
                    let address = reach(&*connector, &listeners).await;
                    reached.lock().insert(registration, address.clone());
                    Watch { registration, address, connector, connections, reached }.until_refusal().await
                })
            });
        }
    }

    /// Waits until a broker refuses connections. Returns `None` if none is watched.
    pub(super) async fn next_refusal(&mut self) -> Option<Registration> {
        loop {
            let Ok(watch) = self.tasks.join_next().await? else { continue };
            let registration = watch.registration;
            let Some(task) = self.watched.get_mut(&registration) else { continue };

            // The broker may be alive, and stay unfenced.
            *task = self.tasks.spawn_local(watch.until_refusal());
            if self.connections.on_refused(registration.0) {
                return Some(registration);
            }
        }
    }
}

/// The listeners that most likely lead to the broker's own socket: the one between brokers if it is known, and never an
/// address that another broker advertises too.
fn own_listeners<'e>(all: &[Endpoint], preferred: &str, others: impl Iterator<Item = &'e Endpoint>) -> Vec<Endpoint> {
    let mut listeners = all.iter().find(|it| it.name == preferred).map_or_else(|| all.to_vec(), |it| vec![it.clone()]);
    others.for_each(|other| listeners.retain(|it| (&it.host, it.port) != (&other.host, other.port)));
    listeners
}

/// A broker that this controller has reached.
struct Watch {
    registration: Registration,
    address: (String, u16),
    connector: Arc<dyn Connector>,
    connections: HeartbeatConnections,
    reached: Reached,
}

impl Watch {
    /// Returns at the broker's first refusal since its last heartbeat.
    async fn until_refusal(self) -> Self {
        let Self { registration: (id, _), address, connector, connections, .. } = &self;
        loop {
            connections.until_missing(*id).await;
            let mut backoff = MIN_BACKOFF;
            // It lasts until the next heartbeat, because the network may recover for one broker after the other.
            let mut doubts_network = false;
            while connections.is_missing(*id) {
                let is_decided = doubts_network || connections.is_refusing(*id);
                if !is_decided && refuses(Arc::clone(connector), address.clone()).await {
                    doubts_network = self.another_refuses().await;
                    if !doubts_network {
                        return self;
                    }
                    tracing::warn!(broker = id.0, "several brokers refuse connections; waiting for this one's session");
                }
                sleep(backoff).await;
                backoff = MAX_SUSPECT_BACKOFF.min(backoff * 2);
            }
        }
    }

    /// Whether a broker at another address has begun to refuse connections too.
    async fn another_refuses(&self) -> bool {
        let Self { connector, connections, .. } = self;
        let mut others = Vec::from_iter(self.reached.lock().clone());
        others.retain(|((id, _), address)| *address != self.address && !connections.is_refusing(*id));
        others.sort_by_cached_key(|((id, _), _)| !connections.is_missing(*id));

        let mut probes = JoinSet::new();
        for (_, address) in others.into_iter().take(MAX_COMPARED) {
            probes.spawn_local(timeout(COMPARE_TIMEOUT, refuses(Arc::clone(connector), address)));
        }
        probes.join_all().await.contains(&Ok(true))
    }
}

async fn refuses(connector: Arc<dyn Connector>, (ip, port): (String, u16)) -> bool {
    connect(&*connector, &ip, port).await.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Returns the first address that accepts a connection. Kafka's brokers listen only after they are unfenced.
async fn reach(connector: &dyn Connector, listeners: &[Endpoint]) -> (String, u16) {
    let mut backoff = MIN_BACKOFF;
    loop {
        for Endpoint { host, port, .. } in listeners {
            for ip in connector.resolve(host).await.unwrap_or_default() {
                if connect(connector, &ip, *port).await.is_ok() {
                    return (ip, *port);
                }
            }
        }
        sleep(backoff).await;
        backoff = MAX_UNREACHED_BACKOFF.min(backoff * 2);
    }
}

async fn connect(connector: &dyn Connector, ip: &str, port: u16) -> io::Result<()> {
    timeout(CONNECT_TIMEOUT, connector.connect(ip, port)).await?.map(drop)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ConnectionRefused, TimedOut};
    use std::sync::atomic::{AtomicBool, Ordering};

    use milena_rpc::{Connecting, plain_transport};

    use super::*;

    /// Accepts at most one connection, and then fails in one way. The host `silent` never responds.
    #[derive(Debug)]
    struct Listener(AtomicBool, io::ErrorKind);

    impl Connector for Listener {
        fn connect<'a>(&'a self, host: &'a str, _: u16) -> Connecting<'a> {
            if host == "silent" {
                return Box::pin(std::future::pending());
            }
            let stream = self.0.swap(false, Ordering::Relaxed).then(|| plain_transport(tokio::io::empty()));
            Box::pin(async { stream.ok_or(self.1.into()) })
        }
    }

    #[test]
    fn a_listener_for_clients_or_a_shared_address_is_not_probed() {
        let listener = |name: &str| Endpoint { name: name.into(), host: name.into(), port: 1, security_protocol: 0 };
        let all = [listener("EXTERNAL"), listener("INTERNAL")];
        assert_eq!(own_listeners(&all, "INTERNAL", [].iter()), all[1..]);
        assert_eq!(own_listeners(&all, "PLAINTEXT", all[..1].iter()), all[1..]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_disconnected_broker_that_was_reached_and_now_refuses_alone_is_reported() {
        for (was_reached, is_connected, error, other_broker, is_reported) in [
            (true, false, ConnectionRefused, None, true),
            (false, false, ConnectionRefused, None, false),
            (true, true, ConnectionRefused, None, false),
            (true, false, TimedOut, None, false),
            (true, false, ConnectionRefused, Some("refusing"), false),
            (true, false, ConnectionRefused, Some("silent"), true),
            (true, false, ConnectionRefused, Some("h"), true),
        ] {
            let connections = HeartbeatConnections::default();
            connections.set_active(true);
            if is_connected {
                connections.on_accepted((BrokerId(2), 1));
            }
            let listeners = vec![Endpoint { name: "L".into(), host: "h".into(), port: 1, security_protocol: 0 }];
            let connector = Arc::new(Listener(was_reached.into(), error));
            let reached = Reached::default();
            reached.lock().extend(other_broker.map(|host| ((BrokerId(3), BrokerEpoch(2)), (host.to_owned(), 1))));
            let refusal = async {
                let (registration, address) = ((BrokerId(2), BrokerEpoch(1)), reach(&*connector, &listeners).await);
                Watch { registration, address, connector, connections, reached }.until_refusal().await
            };
            let limit = if is_reported { 2 * COMPARE_TIMEOUT } else { Duration::from_secs(9) };
            assert_eq!(tokio::task::LocalSet::new().run_until(timeout(limit, refusal)).await.is_ok(), is_reported);
        }
    }
}
