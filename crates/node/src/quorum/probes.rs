//! Fast failover: finds the brokers whose process has ended.
//!
//! A broker counts as dead if it has no heartbeat connection to the active controller, and refuses connections at an
//! address where this controller has reached it before. That last condition keeps a firewall, or an advertised address
//! that only clients can use, from fencing a live broker. Standby controllers establish it in advance.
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
    tasks: JoinSet<Registration>,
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
                let connections = self.connections.clone();
                self.tasks.spawn_local(await_exit(
                    registration,
                    listeners,
                    connector.clone(),
                    connections,
                    self.reached.clone(),
                ))
            });
        }
    }

    /// Waits until a broker is found dead. Returns `None` if none is watched.
    pub(super) async fn next_exit(&mut self) -> Option<Registration> {
        loop {
            if let Ok(registration) = self.tasks.join_next().await? {
                self.watched.remove(&registration).inspect(AbortHandle::abort);
                self.reached.lock().remove(&registration);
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

async fn await_exit(
    (id, epoch): Registration,
    listeners: Vec<Endpoint>,
    connector: Arc<dyn Connector>,
    connections: HeartbeatConnections,
    reached: Reached,
) -> Registration {
    let address = reach(&*connector, &listeners).await;
    reached.lock().insert((id, epoch), address.clone());
    loop {
        connections.until_missing(id).await;
        let mut backoff = MIN_BACKOFF;
        // It lasts until the next heartbeat, because the network may recover for one broker after the other.
        let mut doubts_network = false;
        while connections.is_missing(id) {
            if !doubts_network && refuses(connector.clone(), address.clone()).await {
                doubts_network = another_refuses(&address, &connector, &connections, &reached).await;
                if doubts_network {
                    tracing::warn!(broker = id.0, "several brokers refuse connections; waiting for this one's session");
                } else if connections.is_missing(id) {
                    return (id, epoch);
                }
            }
            sleep(backoff).await;
            backoff = MAX_SUSPECT_BACKOFF.min(backoff * 2);
        }
    }
}

/// Whether a broker at another address than `suspect` refuses connections.
async fn another_refuses(
    suspect: &(String, u16),
    connector: &Arc<dyn Connector>,
    connections: &HeartbeatConnections,
    reached: &Reached,
) -> bool {
    let mut others = Vec::from_iter(reached.lock().clone().into_iter().filter(|(_, address)| address != suspect));
    others.sort_by_cached_key(|((id, _), _)| !connections.is_missing(*id));
    let mut probes = JoinSet::new();
    for (_, address) in others.into_iter().take(MAX_COMPARED) {
        probes.spawn_local(timeout(COMPARE_TIMEOUT, refuses(Arc::clone(connector), address)));
    }
    probes.join_all().await.contains(&Ok(true))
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
    async fn only_a_disconnected_broker_that_was_reached_and_now_refuses_alone_is_dead() {
        for (was_reached, is_connected, error, other_broker, is_dead) in [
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
            let exit = await_exit((BrokerId(2), BrokerEpoch(1)), listeners, connector, connections, reached);
            let limit = if is_dead { 2 * COMPARE_TIMEOUT } else { Duration::from_secs(9) };
            assert_eq!(tokio::task::LocalSet::new().run_until(timeout(limit, exit)).await.is_ok(), is_dead);
        }
    }
}
