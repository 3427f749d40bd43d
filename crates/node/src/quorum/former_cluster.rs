//! Notices that the only voter of an unused cluster is a voter of another cluster: it has lost its disk, and was
//! formatted as a new cluster.

use milena_controller::Request;
use milena_protocol::ApiKey;
use milena_protocol::messages::{BeginQuorumEpochRequest, VoteRequest};
use milena_quorum::MetadataLog;
use milena_raft::{Address, wire};
use milena_types::Offset;
use tokio::sync::SetOnce;

/// What the requests of another cluster's voters have shown.
pub struct FormerCluster {
    own_id: String,
    id: SetOnce<String>,
    leader: SetOnce<Address>,
    warned: SetOnce<()>,
}

impl FormerCluster {
    pub(super) fn new(own_id: String) -> Self {
        Self { own_id, id: SetOnce::new(), leader: SetOnce::new(), warned: SetOnce::new() }
    }

    /// Waits until a voter of another cluster addresses this node as a voter, and returns that cluster's id.
    pub async fn id(&self) -> &str {
        self.id.wait().await
    }

    /// Waits until that cluster has a leader, and returns its address.
    pub async fn leader(&self) -> &Address {
        self.leader.wait().await
    }

    pub(super) fn observe(&self, request: &Request, log: &MetadataLog) {
        let Some(id) = log.is_only_voter().then(|| cluster_id(request)).flatten().filter(|id| *id != self.own_id)
        else {
            return;
        };
        let (recipient, leader) = match wire::decode_request(request.key, request.version, &request.body, &id) {
            Ok(Ok(milena_raft::Request::Vote(vote))) => (vote.voter, None),
            Ok(Ok(milena_raft::Request::BeginQuorumEpoch(begin))) => {
                (begin.voter, log.options().raft.address(&begin.endpoints))
            }
            _ => return,
        };
        // A static quorum has no directory ids, and cannot be joined without its configuration.
        if !recipient.is_some_and(|key| key.id == log.options().node_id && !key.directory_id.is_zero()) {
            return;
        }
        if log.image().topics().is_empty() && log.log_start_offset() == Offset::ZERO {
            _ = self.id.set(id.clone());
        } else if self.warned.set(()).is_ok() {
            tracing::error!(
                "cluster {id:?} has this node as a voter, but the node holds data of cluster {}: if it has lost its disk, \
                 restart it with an empty directory and --join",
                self.own_id
            );
        }
        if let Some(leader) = leader.filter(|_| self.id.get() == Some(&id)) {
            _ = self.leader.set(leader);
        }
    }
}

/// The cluster id in a request that only a voter gets.
fn cluster_id(request: &Request) -> Option<String> {
    let id = match request.key {
        ApiKey::VOTE => request.decode::<VoteRequest<'_>>().ok()?.cluster_id,
        ApiKey::BEGIN_QUORUM_EPOCH => request.decode::<BeginQuorumEpochRequest<'_>>().ok()?.cluster_id,
        _ => None,
    };
    id.map(|id| id.to_string())
}
