//! Fast failover: finds the brokers whose process has ended.
//!
//! A broker counts as dead if it has no heartbeat connection to the active controller, and refuses connections at an
//! address where this controller has reached it before. That last condition keeps a firewall, or an advertised address
//! that only clients can use, from fencing a live broker. Standby controllers establish it in advance.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_metadata::Endpoint;
use milena_quorum::MetadataLog;
use milena_rpc::Connector;
use milena_types::{BrokerEpoch, BrokerId, Offset};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::controller::HeartbeatConnections;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The first pause between two probes. A dying process may close its listener after its connections.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
const MAX_SUSPECT_BACKOFF: Duration = Duration::from_millis(250);
const MAX_UNREACHED_BACKOFF: Duration = Duration::from_secs(60);

type Registration = (BrokerId, BrokerEpoch);

/// One task for each unfenced broker in another process.
pub(super) struct Probes {
    /// `None` if fast failover is off.
    connector: Option<Arc<dyn Connector>>,
    /// The name of the listener between brokers.
    preferred_listener: String,
    connections: HeartbeatConnections,
    followed_offset: Offset,
    watched: BTreeMap<Registration, AbortHandle>,
    tasks: JoinSet<Registration>,
}

impl Probes {
    pub(super) fn new(
        connector: Option<Arc<dyn Connector>>,
        preferred_listener: String,
        connections: HeartbeatConnections,
    ) -> Self {
        let (watched, tasks) = (BTreeMap::new(), JoinSet::new());
        Self { connector, preferred_listener, connections, followed_offset: Offset::ZERO, watched, tasks }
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
        for broker in cluster.brokers().filter(|broker| !broker.fenced && broker.id != log.options().node_id) {
            let registration = (broker.id, broker.epoch);
            self.watched.entry(registration).or_insert_with(|| {
                let others = cluster.brokers().filter(|other| other.id != broker.id).flat_map(|other| &other.listeners);
                let listeners = own_listeners(&broker.listeners, &self.preferred_listener, others);
                self.tasks.spawn_local(await_exit(registration, listeners, connector.clone(), self.connections.clone()))
            });
        }
    }

    /// Waits until a broker is found dead. Returns `None` if none is watched.
    pub(super) async fn next_exit(&mut self) -> Option<Registration> {
        loop {
            if let Ok(registration) = self.tasks.join_next().await? {
                self.watched.remove(&registration).inspect(AbortHandle::abort);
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
) -> Registration {
    let (ip, port) = reach(&*connector, &listeners).await;
    loop {
        connections.until_missing(id).await;
        let mut backoff = MIN_BACKOFF;
        while connections.is_missing(id) {
            let result = connect(&*connector, &ip, port).await;
            if result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) && connections.is_missing(id)
            {
                return (id, epoch);
            }
            sleep(backoff).await;
            backoff = MAX_SUSPECT_BACKOFF.min(backoff * 2);
        }
    }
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

    /// Accepts at most one connection, and then fails in one way.
    #[derive(Debug)]
    struct Listener(AtomicBool, io::ErrorKind);

    impl Connector for Listener {
        fn connect<'a>(&'a self, _: &'a str, _: u16) -> Connecting<'a> {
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
    async fn only_a_disconnected_broker_that_was_reached_and_now_refuses_is_dead() {
        for (was_reached, is_connected, error, is_dead) in [
            (true, false, ConnectionRefused, true),
            (false, false, ConnectionRefused, false),
            (true, true, ConnectionRefused, false),
            (true, false, TimedOut, false),
        ] {
            let connections = HeartbeatConnections::default();
            connections.set_active(true);
            if is_connected {
                connections.on_accepted((BrokerId(2), 1));
            }
            let listeners = vec![Endpoint { name: "L".into(), host: "h".into(), port: 1, security_protocol: 0 }];
            let connector = Arc::new(Listener(was_reached.into(), error));
            let exit = await_exit((BrokerId(2), BrokerEpoch(1)), listeners, connector, connections);
            assert_eq!(timeout(Duration::from_secs(9), exit).await.is_ok(), is_dead);
        }
    }
}
