//! How this node's broker reaches the active controller: within the process if this node is the one, and otherwise over
//! the network.

mod peer;

use std::sync::Arc;
use std::time::Duration;

use milena_broker::{ControllerTransport, TransportFuture};
use milena_config::BrokerConfig;
use milena_protocol::ErrorCode;
use milena_rpc::NodeApiVersions;
use milena_runtime::Env;
use milena_types::BrokerId;
use tokio::time::timeout;

use crate::controller_apis::InProcess;
use crate::quorum::{Leader, LeaderHandle};
use peer::PeerController;

/// How long a request waits for the quorum to have a leader, before its caller decides whether to try again.
const MAX_LEADER_WAIT: Duration = Duration::from_secs(2);

/// Sends each request to the node that leads the quorum at that moment.
pub(crate) struct ActiveController {
    node_id: BrokerId,
    leader: LeaderHandle,
    local: InProcess,
    peer: PeerController,
}

impl ActiveController {
    pub(crate) fn new(env: &Env, config: &BrokerConfig, leader: LeaderHandle, local: InProcess) -> Self {
        Self { node_id: config.node_id(), leader, local, peer: PeerController::new(env, config) }
    }

    /// Waits for a leader for which `accepts` holds.
    async fn await_leader(&self, accepts: impl Fn(&Leader) -> bool) -> Leader {
        self.leader.until(|handle| newest(handle).filter(&accepts)).await
    }
}

fn newest(handle: &LeaderHandle) -> Option<Leader> {
    handle.announced().or_else(|| handle.current())
}

impl ControllerTransport for ActiveController {
    fn send(&self, frame: Vec<u8>) -> TransportFuture<'_> {
        Box::pin(async move {
            let known = timeout(MAX_LEADER_WAIT, self.await_leader(|_| true)).await;
            let leader = known.map_err(|_| ErrorCode::NOT_CONTROLLER)?;
            if leader.id == self.node_id {
                return tokio::select! {
                    biased;
                    response = self.local.send(frame) => response,
                    // A deposed controller responds only when its disk lets it.
                    _ = self.leader.until(LeaderHandle::announced) => Err(ErrorCode::NOT_CONTROLLER),
                };
            }
            tokio::select! {
                biased;
                response = self.peer.send(leader.id, &leader.host, leader.port, frame) => response,
                // A deposed controller may be silent until the timeout.
                _ = self.await_leader(|next| next.id != leader.id) => Err(ErrorCode::NOT_CONTROLLER),
            }
        })
    }

    fn api_versions(&self) -> Option<Arc<NodeApiVersions>> {
        let is_local = newest(&self.leader).is_some_and(|leader| leader.id == self.node_id);
        self.peer.api_versions().filter(|_| !is_local)
    }

    fn lacks_majority(&self) -> bool {
        self.leader.lacks_majority()
    }
}
