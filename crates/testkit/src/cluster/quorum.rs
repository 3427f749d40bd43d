//! Observes the metadata quorum, with raw requests to the controller listeners.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::Cluster;
use super::admin::items;
use crate::client::RawClient;
use crate::wait::wait_for;

/// The topic of the metadata log.
pub const METADATA_TOPIC: &str = "__cluster_metadata";

/// The quorum as its leader describes it.
#[derive(Debug, Clone)]
pub struct QuorumState {
    /// The active controller.
    pub leader: i32,
    /// The leader's epoch.
    pub epoch: i64,
    /// The high watermark of the metadata log.
    pub high_watermark: i64,
    /// Sorted by id.
    pub voters: Vec<QuorumReplica>,
    /// Sorted by id.
    pub observers: Vec<QuorumReplica>,
}

/// A voter or an observer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuorumReplica {
    /// The node id.
    pub id: i32,
    /// Zero for a voter of a static quorum.
    pub directory_id: String,
    /// -1 until it has fetched from this leader.
    pub log_end_offset: i64,
    /// Whether it has ever reached the end of this leader's log.
    pub has_caught_up: bool,
    /// The host of a voter's first listener.
    pub host: Option<String>,
}

impl QuorumState {
    /// The voter with this id.
    #[must_use]
    pub fn voter(&self, id: i32) -> Option<&QuorumReplica> {
        self.voters.iter().find(|voter| voter.id == id)
    }

    fn parse(response: &Value) -> Self {
        let partition = &response["topics"][0]["partitions"][0];
        let int = |value: &Value| value.as_i64().unwrap_or(-1);
        let replica = |replica: &Value| {
            let node = items(&response["nodes"]).iter().find(|node| node["nodeId"] == replica["replicaId"]);
            QuorumReplica {
                id: int(&replica["replicaId"]) as i32,
                directory_id: replica["replicaDirectoryId"].as_str().unwrap_or_default().to_owned(),
                log_end_offset: int(&replica["logEndOffset"]),
                has_caught_up: int(&replica["lastCaughtUpTimestamp"]) > 0,
                host: node.and_then(|node| node["listeners"][0]["host"].as_str()).map(str::to_owned),
            }
        };
        let [voters, observers] = ["currentVoters", "observers"].map(|key| {
            let mut replicas: Vec<_> = items(&partition[key]).iter().map(replica).collect();
            replicas.sort();
            replicas
        });
        let (epoch, high_watermark) = (int(&partition["leaderEpoch"]), int(&partition["highWatermark"]));
        Self { leader: int(&partition["leaderId"]) as i32, epoch, high_watermark, voters, observers }
    }
}

impl Cluster {
    /// A new connection to a node's controller listener.
    ///
    /// # Errors
    /// When the node does not listen.
    pub fn controller_client(&self, id: i32) -> Result<RawClient> {
        RawClient::connect(self.controller_addr(id))
    }

    /// The quorum as described by the leader with the highest epoch among these controllers.
    ///
    /// # Errors
    /// When none of them runs, leads and has committed a record in its epoch.
    pub fn quorum_of(&self, controllers: &[i32]) -> Result<QuorumState> {
        let body = json!({"topics": [{"topicName": METADATA_TOPIC, "partitions": [{"partitionIndex": 0}]}]});
        let running = controllers.iter().filter(|id| self.node(**id).is_running());
        running
            .filter_map(|id| self.controller_client(*id).ok()?.call("DescribeQuorum", 2, &body).ok())
            .filter(|response| response["topics"][0]["partitions"][0]["errorCode"] == 0)
            .map(|response| QuorumState::parse(&response))
            .filter(|state| state.high_watermark >= 0)
            .max_by_key(|state| state.epoch)
            .context("the quorum has no leader")
    }

    /// Waits until the quorum has a leader and `condition` holds.
    ///
    /// # Errors
    /// When that does not happen.
    pub fn wait_for_quorum(&self, what: &str, condition: impl Fn(&QuorumState) -> bool) -> Result<QuorumState> {
        wait_for(what, || {
            let state = self.quorum_of(&self.controller_ids())?;
            ensure!(condition(&state), "{state:?}");
            Ok(state)
        })
    }

    /// Waits until the quorum has a leader and every running voter has reached the high watermark.
    ///
    /// # Errors
    /// When that does not happen.
    pub fn wait_for_voters(&self) -> Result<QuorumState> {
        self.wait_for_quorum("the voters to catch up with a leader", |state| {
            let mut running = state.voters.iter().filter(|voter| self.node(voter.id).is_running());
            running.all(|voter| voter.log_end_offset >= state.high_watermark)
        })
    }
}
