//! The error codes of AddRaftVoter, RemoveRaftVoter and UpdateRaftVoter, compared between the implementations.

use std::net::TcpListener;

use anyhow::{Result, ensure};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster, Quorum};
use serde_json::{Value, json};

use super::stage::Stage;
use crate::cluster::quorum::{self, Marker};

const ADD: &str = "AddRaftVoter";
const REMOVE: &str = "RemoveRaftVoter";
const UPDATE: &str = "UpdateRaftVoter";
/// The voter that the requests name. It is neither of the compared controllers.
const SUBJECT: i32 = CONTROLLER_ID + 2;
const ZERO_UUID: &str = "AAAAAAAAAAAAAAAAAAAAAA";
const OTHER_UUID: &str = "anotherdirectoryAAAAAA";

/// Sends requests that leave the voter set as it is to each implementation, as the leader and as a follower.
pub(super) fn run(stage: &mut Stage<'_>) -> Result<String> {
    // It accepts connections and never responds.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let (mut of_leaders, mut of_followers) = (Vec::new(), Vec::new());
    let pairs = stage.voter_pairs()?;
    for (leader, follower) in pairs {
        stage.led_by(leader, |Stage { cluster, plan, .. }| {
            let cases = cases(cluster.wait_for_voters()?.epoch, silent.local_addr()?.port(), plan.layout.quorum);
            of_leaders.push(responses(cluster, leader, &cases)?);
            of_followers.insert(0, responses(cluster, follower, &cases)?);
            Ok(())
        })?;
    }
    let [one, other] = pairs.map(|(id, _)| stage.cluster.node(id).kind().name());
    let mut differences = String::new();
    for (role, both) in [("leader", &of_leaders), ("follower", &of_followers)] {
        for ((case, first), (_, second)) in both[0].iter().zip(&both[1]) {
            if first["errorCode"] != second["errorCode"] {
                differences += &format!("\n{case} to the {role}:\n  {one}: {first}\n  {other}: {second}");
            }
        }
    }
    ensure!(differences.is_empty(), "the error codes differ:{differences}");
    Ok(format!("{} error codes", 2 * of_leaders[0].len()))
}

/// Each API, with the fields in which the request differs from a valid one for [`SUBJECT`].
fn cases(epoch: i64, silent_port: u16, quorum: Quorum) -> Vec<(&'static str, Value)> {
    let listeners = |name| json!([{"name": name, "host": "127.0.0.1", "port": silent_port}]);
    let range = |min, max| json!({"minSupportedVersion": min, "maxSupportedVersion": max});
    let mut cases = Vec::new();
    for api in [ADD, REMOVE, UPDATE] {
        cases.push((api, json!({"clusterId": "anotherclusterAAAAAAAg"})));
        cases.push((api, json!({"voterId": -1})));
        cases.push((api, json!({"voterId": 7})));
        cases.push((api, json!({"voterId": 7, "clusterId": null})));
        cases.push((api, json!({"voterDirectoryId": ZERO_UUID})));
        // The leader of a static quorum would adopt the wrong id.
        if api != UPDATE || quorum == Quorum::Dynamic {
            cases.push((api, json!({"voterDirectoryId": OTHER_UUID})));
        }
    }
    cases.extend([
        (ADD, json!({})),
        (ADD, json!({"voterId": 7, "listeners": []})),
        (ADD, json!({"voterId": 7, "listeners": listeners("OTHER")})),
        (UPDATE, json!({"listeners": []})),
        (UPDATE, json!({"listeners": listeners("OTHER")})),
        (UPDATE, json!({"currentLeaderEpoch": epoch - 1})),
        (UPDATE, json!({"currentLeaderEpoch": epoch + 1})),
        (UPDATE, json!({"kRaftVersionFeature": range(2, 3)})),
        (UPDATE, json!({"kRaftVersionFeature": range(1, 0)})),
        (UPDATE, json!({"kRaftVersionFeature": range(-1, 1)})),
        (UPDATE, json!({})),
        (ADD, json!({"voterId": 8, "listeners": listeners("CONTROLLER"), "timeoutMs": 200})),
    ]);
    cases
}

/// The description of each case, and the controller's response.
fn responses(cluster: &Cluster, controller: i32, cases: &[(&str, Value)]) -> Result<Vec<(String, Value)>> {
    // An uncommitted voter set would fail every request with REQUEST_TIMED_OUT.
    Marker::commit(cluster)?;
    let epoch = cluster.wait_for_voters()?.epoch;
    let respond = |(api, changes): &(&str, Value)| {
        let mut body = if *api == REMOVE { quorum::voter_key } else { quorum::voter_with_listener }(cluster, SUBJECT)?;
        if *api == ADD {
            body["timeoutMs"] = 1000.into();
        } else if *api == UPDATE {
            body["currentLeaderEpoch"] = epoch.into();
            body["kRaftVersionFeature"] = json!({"minSupportedVersion": 0, "maxSupportedVersion": 1});
        }
        changes.as_object().into_iter().flatten().for_each(|(name, value)| body[name] = value.clone());
        Ok((format!("{api} with {changes}"), cluster.controller_client(controller)?.call(api, 0, &body)?))
    };
    cases.iter().map(respond).collect()
}
