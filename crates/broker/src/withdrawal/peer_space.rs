//! Polls the free space of the brokers that could take over from a full log directory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::DescribeLogDirsRequest;
use milena_rpc::{Peer, TcpConnector};
use milena_runtime::{Env, Task};
use milena_types::BrokerId;
use parking_lot::Mutex;

use super::policy::{PeerDirectories, PeerDirectory};

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_VERSION: i16 = 4;

/// The thread starts on first use, and ends when this is dropped.
#[derive(Default)]
pub(super) struct PeerSpace {
    /// The brokers to poll, which each round of withdrawals collects.
    pub wanted: BTreeSet<BrokerId>,
    pub directories: Arc<Mutex<PeerDirectories>>,
    polled: Arc<Mutex<BTreeSet<BrokerId>>>,
    task: Option<Task>,
}

impl PeerSpace {
    /// Polls the wanted brokers from now on.
    pub(super) fn poll_wanted(&mut self, env: &Env, metadata: &Arc<MetadataCache>) {
        let is_needed = !self.wanted.is_empty();
        *self.polled.lock() = std::mem::take(&mut self.wanted);
        if is_needed && self.task.is_none() {
            let poller = Poller {
                env: env.clone(),
                metadata: Arc::clone(metadata),
                polled: Arc::clone(&self.polled),
                directories: Arc::clone(&self.directories),
            };
            let task = env.spawn_networked("peer-space", |shutdown| async move {
                shutdown.unless_requested(poller.run()).await;
            });
            // The next round retries it.
            self.task = task.ok();
        }
    }
}

struct Poller {
    env: Env,
    metadata: Arc<MetadataCache>,
    polled: Arc<Mutex<BTreeSet<BrokerId>>>,
    directories: Arc<Mutex<PeerDirectories>>,
}

impl Poller {
    async fn run(&self) {
        let client_id = format!("broker-{}-space", self.metadata.node.id);
        let connector = self.env.broker_connector(TcpConnector::default());
        let connect = |id: BrokerId| Peer::new(Arc::clone(&connector), client_id.clone(), TIMEOUT).with_node_id(id.0);
        let mut peers = BTreeMap::new();
        loop {
            let polled = self.polled.lock().clone();
            self.directories.lock().retain(|id, _| polled.contains(id));
            peers = polled.into_iter().map(|id| (id, peers.remove(&id).unwrap_or_else(|| connect(id)))).collect();
            join_all(peers.iter_mut().map(|(id, peer)| self.poll(*id, peer))).await;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// After a timeout or a denial a broker keeps its last report, so that neither moves a replica.
    async fn poll(&self, id: BrokerId, peer: &mut Peer) -> Option<()> {
        let endpoint = self.metadata.inter_broker_endpoint(id)?;
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), include_recovery: true, ..Default::default() };
        let response = peer.call(&endpoint.host, endpoint.port, &request, MAX_VERSION).await.ok()?;
        let response = response.decode().ok().filter(|response| response.error_code == 0)?;
        let directories = response.spaces.into_iter().map(|it| PeerDirectory {
            id: it.directory_id,
            free: it.free_bytes,
            floor: it.floor_bytes,
            is_full: it.is_full,
        });
        self.directories.lock().insert(id, directories.collect());
        Some(())
    }
}
