//! `milena kubernetes rollout`: replaces the outdated pods of StatefulSets whose update strategy is `OnDelete`.
//!
//! A quorum can start only with the pod management policy `Parallel`. With that, Kubernetes' own rolling update stops a pod
//! even while one with a lower index is down, and disruption budgets do not apply to it.

mod plan;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use milena::services::bind;
use milena_cli::output::print;
use milena_cli::signal::succeed_at_shutdown;
use milena_http::{Handler, Server, StatusCode};
use milena_http_client::{BlockingClient, Limits, Proxies};
use milena_node::Monitor;
use serde_json::{Value, json};

use crate::kubernetes::{own_namespace, request};
use plan::{Pod, State, Step};

const INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The port of the nodes' probes, and of this command's.
const PROBE_PORT: u16 = 9404;

/// Arguments of `milena kubernetes rollout`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The StatefulSets of one cluster, in the order of their updates.
    #[arg(required = true)]
    sets: Vec<String>,
    /// Acts only while all of them have this annotation `milena/revision`.
    #[arg(long)]
    revision: Option<String>,
}

/// Runs until SIGTERM. Its own probe succeeds while all pods are up to date and ready, which `helm --wait` relies on.
pub(super) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let rollout = Rollout { arguments, namespace: own_namespace()? };
    // A round may wait for Kubernetes and for each pod, and keeps no state.
    succeed_at_shutdown();

    let is_done = Arc::new(AtomicBool::new(false));
    let _server = serve_probe(Arc::clone(&is_done)).with_context(|| format!("cannot listen on port {PROBE_PORT}"))?;
    let mut previous = String::new();
    loop {
        let progress = rollout.advance().unwrap_or_else(|error| Some(format!("{error:#}")));
        is_done.store(progress.is_none(), Ordering::Relaxed);
        let line = progress.unwrap_or_else(|| "all pods are up to date and ready".to_owned());
        if line != previous {
            print(&format!("{:.0} {line}\n", Timestamp::now()));
            previous = line;
        }
        std::thread::sleep(INTERVAL);
    }
}

fn serve_probe(is_done: Arc<AtomicBool>) -> Result<Server> {
    let listener = bind("", PROBE_PORT)?;
    let handler: Handler = Arc::new(move |_| {
        let status = if is_done.load(Ordering::Relaxed) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        Box::pin(async move { milena_http::text(status, "") })
    });
    Ok(Server::start(listener, Default::default(), handler)?)
}

struct Rollout<'a> {
    arguments: &'a Arguments,
    namespace: String,
}

impl Rollout<'_> {
    /// Replaces at most one pod. Returns the progress, or `None` if nothing is left to do.
    fn advance(&self) -> Result<Option<String>> {
        let sets = self.arguments.sets.iter().map(|name| self.read_set(name)).collect::<Result<Vec<_>>>()?;
        if sets.iter().all(is_complete) {
            return Ok(None);
        }
        let mut pods = Vec::new();
        let mut details = Vec::new();
        for set in &sets {
            for (name, object) in self.read_pods(set)? {
                let (state, reason) = state(set, &object, Timestamp::now(), || self.probe(set, &name));
                let revision = &object["metadata"]["labels"]["controller-revision-hash"];
                let is_outdated = !object.is_null() && *revision != set["status"]["updateRevision"];
                let has_crashed = containers(&object).any(|it| it["restartCount"] != 0);
                pods.push(Pod { name, state, is_outdated, has_crashed });
                details.push((object, reason));
            }
        }
        let describe = |index: usize| format!("{} ({})", pods[index].name, details[index].1);
        Ok(match plan::next_step(&pods) {
            Step::Done => None,
            Step::WaitFor(indexes) => {
                Some(format!("waiting for {}", Vec::from_iter(indexes.into_iter().map(describe)).join(", ")))
            }
            Step::Replace(index) => {
                self.stop(&details[index].0).with_context(|| format!("cannot replace {} yet", pods[index].name))?;
                Some(format!("replacing {}", describe(index)))
            }
        })
    }

    fn read_set(&self, name: &str) -> Result<Value> {
        let path = format!("apis/apps/v1/namespaces/{}/statefulsets/{name}", self.namespace);
        let mut set = request("GET", &path, None)?;
        let revision = &set["metadata"]["annotations"]["milena/revision"];
        ensure!(
            self.arguments.revision.as_ref().is_none_or(|own| revision == own),
            "idle: {name} is of another revision than this pod"
        );
        if set["spec"]["updateStrategy"]["type"] != "OnDelete" {
            set = take_over(&path, &set).with_context(|| format!("{name} needs the update strategy OnDelete"))?;
        }
        ensure!(
            set["status"]["observedGeneration"] == set["metadata"]["generation"],
            "waiting for the status of {name}"
        );
        Ok(set)
    }

    /// The names and the objects, which are null for missing pods. They ascend, because Kubernetes gives pods a further
    /// volume only in that order.
    fn read_pods(&self, set: &Value) -> Result<Vec<(String, Value)>> {
        let labels = set["spec"]["selector"]["matchLabels"].as_object().into_iter().flatten();
        let selector = Vec::from_iter(labels.map(|(key, value)| format!("{key}%3D{}", text(value)))).join(",");
        let list =
            request("GET", &format!("api/v1/namespaces/{}/pods?labelSelector={selector}", self.namespace), None)?;
        let pods = (0..set["spec"]["replicas"].as_u64().unwrap_or_default()).map(|index| {
            let name = format!("{}-{index}", text(&set["metadata"]["name"]));
            let object = items(&list["items"]).find(|pod| pod["metadata"]["name"] == name);
            (name, object.cloned().unwrap_or_default())
        });
        Ok(pods.collect())
    }

    /// Why a node is not in sync. It is called by name, as by its peers, so that a stale DNS cache counts too.
    fn probe(&self, set: &Value, pod: &str) -> Option<String> {
        let host = format!("{pod}.{}.{}.svc:{PROBE_PORT}", text(&set["spec"]["serviceName"]), self.namespace);
        let client = BlockingClient::new(None, Proxies::None, Limits { timeout: PROBE_TIMEOUT, ..Limits::default() });
        match client.get(&format!("http://{host}/readyz?replicas=in-sync"), &[]) {
            Ok(response) if response.status.is_success() => None,
            Ok(response) => Some(response.reason(&[]).unwrap_or_default()),
            Err(error) => Some(format!("no response at {host}: {error}")),
        }
    }

    /// Evicts a ready pod, so that the disruption budget keeps a drain from taking another at the same time. The budget
    /// already counts any other pod as lost, and would keep a cluster that is down from being repaired.
    fn stop(&self, pod: &Value) -> Result<Value> {
        let metadata = &pod["metadata"];
        let path = format!("api/v1/namespaces/{}/pods/{}", self.namespace, text(&metadata["name"]));
        if ready_since(pod).is_none() {
            let options = json!({ "preconditions": { "resourceVersion": metadata["resourceVersion"] } });
            return request("DELETE", &path, Some(&options));
        }
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": metadata["name"] },
            "deleteOptions": { "preconditions": { "uid": metadata["uid"] } },
        });
        request("POST", &format!("{path}/eviction"), Some(&eviction))
    }
}

/// Switches to `OnDelete`, which a server-side apply cannot do, because it keeps the defaults under `rollingUpdate`.
fn take_over(path: &str, set: &Value) -> Result<Value> {
    let patch = json!({
        "metadata": { "resourceVersion": set["metadata"]["resourceVersion"] },
        "spec": { "updateStrategy": { "type": "OnDelete", "rollingUpdate": null } },
    });
    request("PATCH", path, Some(&patch))?;
    // Returns the field to its owner, whose rollback would otherwise conflict with it or leave it behind.
    request("PATCH", path, Some(&json!({ "metadata": { "managedFields": set["metadata"]["managedFields"] } })))
}

fn is_complete(set: &Value) -> bool {
    ["replicas", "updatedReplicas", "readyReplicas"].iter().all(|count| set["status"][count] == set["spec"]["replicas"])
}

/// A pod's state and its reason. The node is probed, because Kubernetes takes most of a minute to notice a lost machine.
fn state(set: &Value, pod: &Value, now: Timestamp, probe: impl FnOnce() -> Option<String>) -> (State, String) {
    if pod.is_null() || !pod["metadata"]["deletionTimestamp"].is_null() {
        return (State::Absent, "terminating or missing".to_owned());
    }
    let has_ended = |it: &Value| it["state"]["running"].is_null();
    let is_node = |it: &Value| ["kafka", "milena"].contains(&text(&it["name"]));
    if pod["status"]["phase"] == "Pending" || containers(pod).any(|it| is_node(it) && has_ended(it)) {
        return (State::Down, "not running".to_owned());
    }
    let pause = set["spec"]["minReadySeconds"].as_i64().unwrap_or_default();
    match (probe(), ready_since(pod)) {
        // A ready pod has this reason only for a moment, as in an election.
        (Some(reason), None) if Monitor::is_outside_quorum(&reason) => (State::Isolated, reason),
        (Some(reason), _) => (State::Unready, reason),
        (None, None) => (State::Unready, "not ready".to_owned()),
        (None, Some(since)) if now.duration_since(since).as_secs() < pause => {
            (State::Settling, "ready for less than minReadySeconds".to_owned())
        }
        (None, Some(_)) => (State::Available, "ready".to_owned()),
    }
}

fn ready_since(pod: &Value) -> Option<Timestamp> {
    let ready = items(&pod["status"]["conditions"]).find(|it| it["type"] == "Ready" && it["status"] == "True")?;
    Some(text(&ready["lastTransitionTime"]).parse().unwrap_or_default())
}

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(&pod["status"]["initContainerStatuses"]).chain(items(&pod["status"]["containerStatuses"]))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_is_available_only_if_kubernetes_and_its_node_agree() {
        let set = json!({ "spec": { "minReadySeconds": 30 } });
        let now = Timestamp::from_second(40).unwrap();
        let ready = |status: &str, second: u8| {
            let since = format!("1970-01-01T00:00:{second}Z");
            json!({ "status": { "conditions": [{ "type": "Ready", "status": status, "lastTransitionTime": since }] } })
        };
        let container = |name: &str, state: &str| json!({ "status": { "containerStatuses": [{ "name": name, "state": { state: {} } }] } });
        let no_quorum = Some("node 1: waiting for the controller quorum");
        for (pod, reason, expected) in [
            (ready("True", 10), None, State::Available),
            (ready("True", 11), None, State::Settling),
            (ready("True", 10), Some("no response"), State::Unready),
            (ready("True", 10), no_quorum, State::Unready),
            (ready("False", 10), None, State::Unready),
            (ready("False", 10), Some("node 1: replicas are not in sync"), State::Unready),
            (ready("False", 10), no_quorum, State::Isolated),
            (container("kafka", "running"), Some("no response"), State::Unready),
            (container("kafka", "waiting"), None, State::Down),
            (container("sidecar", "waiting"), None, State::Unready),
            (json!({ "status": { "phase": "Pending" } }), None, State::Down),
            (json!({ "metadata": { "deletionTimestamp": "" } }), None, State::Absent),
            (Value::Null, None, State::Absent),
        ] {
            assert_eq!(state(&set, &pod, now, || reason.map(str::to_owned)).0, expected, "{pod} {reason:?}");
        }
    }
}
