//! Steers the metadata quorum and checks its logs, in the same way for both implementations.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_testkit::client::RawClient;
use milena_testkit::cluster::{Cluster, METADATA_TOPIC, QuorumState};
use milena_testkit::history;
use milena_testkit::server::{CLUSTER_ID, Server};
use milena_testkit::wait::{poll, wait_for};
use serde_json::{Value, json};

use super::logs::{self, ReplicaLog};
use super::requests::{NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT};

/// The cluster-wide config that markers set. No scenario depends on it.
const MARKER_CONFIG: &str = "log.cleaner.delete.retention.ms";
const BROKER_RESOURCE: i8 = 4;
/// The longest time for which a leader holds a voter's fetch.
const MAX_FETCH_WAIT: Duration = Duration::from_millis(500);

/// A metadata record with a unique value, which was sent to a controller.
pub(super) struct Marker {
    pub(super) value: String,
    client: RawClient,
    correlation: i32,
}

impl Marker {
    /// Sends a marker and does not wait for the response.
    pub(super) fn send(cluster: &Cluster, controller: i32) -> Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(987_654_000_000);
        let value = NEXT.fetch_add(1, Ordering::Relaxed).to_string();
        let body = marker_request(&value);
        let mut client = cluster.controller_client(controller)?;
        Ok(Self { correlation: client.send("IncrementalAlterConfigs", 1, &body)?, client, value })
    }

    /// Commits a marker through any leader.
    pub(super) fn commit(cluster: &Cluster) -> Result<Self> {
        let mut marker = Self::send(cluster, wait_for_active_controller(cluster)?.leader)?;
        marker.expect_acknowledged()?;
        Ok(marker)
    }

    pub(super) fn expect_acknowledged(&mut self) -> Result<()> {
        let response = self.client.receive("IncrementalAlterConfigs", 1, self.correlation)?;
        ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
        Ok(())
    }

    /// Whether a segment of the node's metadata log holds the marker.
    pub(super) fn is_in_log(&self, cluster: &Cluster, id: i32) -> Result<bool> {
        Ok(String::from_utf8_lossy(&read_log(cluster, id)?.bytes).contains(&self.value))
    }

    /// Waits until this is the last marker that a controller has applied.
    pub(super) fn wait_until_applied(&self, cluster: &Cluster, controller: i32) -> Result<()> {
        let resource =
            json!({"resourceType": BROKER_RESOURCE, "resourceName": "", "configurationKeys": [MARKER_CONFIG]});
        wait_for(&format!("controller {controller} to apply the value {}", self.value), || {
            let mut client = cluster.controller_client(controller)?;
            let response = client.call("DescribeConfigs", 4, &json!({"resources": [resource]}))?;
            ensure!(response["results"][0]["configs"][0]["value"] == self.value, "{response}");
            Ok(())
        })
    }
}

fn marker_request(value: &str) -> Value {
    let configs = json!([{"name": MARKER_CONFIG, "value": value}]);
    json!({"resources": [{"resourceType": BROKER_RESOURCE, "resourceName": "", "configs": configs}]})
}

/// Waits until the voters have caught up with a leader that accepts changes, which it does shortly after its election.
fn wait_for_active_controller(cluster: &Cluster) -> Result<QuorumState> {
    let mut body = marker_request("1");
    body["validateOnly"] = true.into();
    wait_for("an active controller", || {
        let state = cluster.wait_for_voters()?;
        let response = cluster.controller_client(state.leader)?.call("IncrementalAlterConfigs", 1, &body)?;
        ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
        Ok(state)
    })
}

/// Makes a voter the active controller.
pub(super) fn elect(cluster: &mut Cluster, id: i32) -> Result<QuorumState> {
    ensure!(cluster.controller_ids().contains(&id), "node {id} is not a controller");
    let leader = wait_for_active_controller(cluster)?.leader;
    if leader != id {
        hand_over(cluster, leader, id, |_| Ok(()))?;
    }
    cluster.wait_for_voters()
}

/// Pauses the leader until another voter leads. In a quorum of three, only `successor` can win, because the third voter
/// is made to miss a record first. `last_step` runs while that voter is paused and the leader is not. It may kill
/// the successor.
pub(super) fn hand_over<T>(
    cluster: &mut Cluster,
    leader: i32,
    successor: i32,
    last_step: impl FnOnce(&mut Cluster) -> Result<T>,
) -> Result<T> {
    let mut followers = cluster.controller_ids();
    followers.retain(|id| *id != leader && cluster.node(*id).is_running());
    let rival = *followers.iter().find(|id| **id != successor).context("a handover needs three running voters")?;
    cluster.node_mut(rival).pause()?;
    std::thread::sleep(MAX_FETCH_WAIT);
    // A late response to the rival's last fetch may carry the first record, but not the second.
    let committed = (0..2).try_for_each(|_| Marker::send(cluster, leader)?.expect_acknowledged());
    let result = committed.and_then(|()| last_step(cluster));
    if result.is_ok() {
        cluster.node_mut(leader).pause()?;
    }
    for id in followers {
        let node = cluster.node_mut(id);
        if node.pid().is_some() { node.resume()? } else { node.launch()? }
    }
    let elected = cluster.wait_for_voters();
    cluster.node_mut(leader).resume()?;
    let value = elected.and(result)?;
    let state = wait_for_active_controller(cluster)?;
    ensure!(state.leader == successor, "voter {successor} did not take over: {state:?}");
    Ok(value)
}

/// The fields that name a controller in AddRaftVoter, RemoveRaftVoter and UpdateRaftVoter.
pub(super) fn voter_key(cluster: &Cluster, id: i32) -> Result<Value> {
    Ok(json!({"clusterId": CLUSTER_ID, "voterId": id, "voterDirectoryId": cluster.node(id).directory_id()?}))
}

/// As [`voter_key`], with the controller's listener.
pub(super) fn voter_with_listener(cluster: &Cluster, id: i32) -> Result<Value> {
    let (mut body, addr) = (voter_key(cluster, id)?, cluster.controller_addr(id));
    body["listeners"] = json!([{"name": "CONTROLLER", "host": addr.ip().to_string(), "port": addr.port()}]);
    Ok(body)
}

/// Waits until a controller has caught up as an observer, so that it can become a voter.
pub(super) fn wait_for_observer(cluster: &Cluster, id: i32) -> Result<()> {
    let is_ready =
        |state: &QuorumState| state.observers.iter().any(|observer| observer.id == id && observer.has_caught_up);
    cluster.wait_for_quorum(&format!("the observer {id}"), is_ready).map(drop)
}

/// Adds a controller to the voters.
pub(super) fn add_voter(cluster: &Cluster, id: i32) -> Result<()> {
    wait_for_observer(cluster, id)?;
    let mut body = voter_with_listener(cluster, id)?;
    body["timeoutMs"] = 10_000.into();
    change_voters(cluster, "AddRaftVoter", &body, |state| state.voter(id).is_some())
}

/// Removes a controller from the voters, and waits until another one leads.
pub(super) fn remove_voter(cluster: &Cluster, id: i32) -> Result<()> {
    let is_removed = |state: &QuorumState| state.leader != id && state.voter(id).is_none();
    change_voters(cluster, "RemoveRaftVoter", &voter_key(cluster, id)?, is_removed)
}

/// Sends a request to the leader, and waits until `is_done`.
fn change_voters(cluster: &Cluster, api: &str, body: &Value, is_done: impl Fn(&QuorumState) -> bool) -> Result<()> {
    // A leader rejects a change while an earlier one is uncommitted.
    Marker::commit(cluster)?;
    let response = cluster.controller_client(cluster.wait_for_voters()?.leader)?.call(api, 0, body)?;
    // These errors leave the outcome open.
    let may_succeed = [0, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT].iter().any(|code| response["errorCode"] == *code);
    ensure!(may_succeed, "{api}: {response}");
    cluster.wait_for_quorum(&format!("the effect of {api} with {response}"), is_done).map(drop)
}

fn read_log(cluster: &Cluster, id: i32) -> Result<ReplicaLog> {
    ReplicaLog::read(cluster, id, METADATA_TOPIC, 0)
}

/// The base offset of the first segment of a node's metadata log.
pub(super) fn log_start(node: &Server) -> Result<i64> {
    file_offsets(node, "log")?.first().copied().context("the metadata log has no segment")
}

/// Checks that the node has a snapshot of more than the bootstrap records. Returns the latest one's end offset.
pub(super) fn expect_snapshot(node: &Server) -> Result<i64> {
    let end = file_offsets(node, "checkpoint")?.pop().filter(|end| *end > 0);
    end.with_context(|| format!("{} has no snapshot", node.dir().display()))
}

/// The offsets in the names of the metadata log's files with this extension, in ascending order.
fn file_offsets(node: &Server, extension: &str) -> Result<Vec<i64>> {
    let dir = logs::partition_dir(node, METADATA_TOPIC, 0).context("no metadata log")?;
    let files = logs::files(&dir, extension)?;
    Ok(files.iter().filter_map(|path| path.file_stem()?.to_str()?.split('-').next()?.parse().ok()).collect())
}

/// Commits records until each running controller has taken a snapshot that includes all earlier records.
pub(super) fn force_snapshot(cluster: &Cluster) -> Result<()> {
    let high_watermark = cluster.wait_for_voters()?.high_watermark;
    let grow = || {
        (0..10).try_for_each(|_| Marker::commit(cluster).map(drop))?;
        let controllers = cluster.controller_ids().into_iter().map(|id| cluster.node(id));
        Ok(controllers.filter(|node| node.is_running()).map(|node| expect_snapshot(node).unwrap_or(0)).min())
    };
    poll("a snapshot of each controller", grow, |end| *end > Some(high_watermark)).map(drop)
}

/// Waits until each node's metadata log has the leader's committed batches, byte for byte, from the start of both on.
pub(super) fn expect_identical_logs(cluster: &Cluster) -> Result<()> {
    let QuorumState { leader, high_watermark, .. } = cluster.wait_for_voters()?;
    let committed = |id| {
        let mut log = read_log(cluster, id)?;
        let batches = log.batches()?.into_iter().take_while(|batch| batch.base_offset() < high_watermark);
        let length = batches.map(|batch| batch.bytes().len()).sum();
        log.bytes.truncate(length);
        anyhow::Ok(log)
    };
    cluster.node_ids().into_iter().filter(|id| *id != leader).try_for_each(|id| {
        wait_for("identical metadata logs", || {
            let from = log_start(cluster.node(id))?.max(log_start(cluster.node(leader))?);
            history::expect_none(logs::check_replicas(&[vec![committed(leader)?, committed(id)?]], from)?)
        })
    })
}
