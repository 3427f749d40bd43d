//! Stands in for the scheduler, the kubelet, DNS and load balancers. Each pod name gets its own Kubernetes node and loopback
//! address, which is also that of its load balancer.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Result, ensure};
use milena_testkit::system;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::api_server::ApiServer;
use super::pod::{Pod, items, text};

const INTERVAL: Duration = Duration::from_millis(300);
/// Mounted Secrets and ConfigMaps are updated once in this many rounds.
const VOLUME_ROUNDS: u64 = 20;

pub(crate) struct Kubelet<'a> {
    api: &'a ApiServer,
    /// By pod name.
    addresses: BTreeMap<String, String>,
    /// By uid.
    pods: BTreeMap<String, Pod>,
    crashed: Vec<String>,
}

impl<'a> Kubelet<'a> {
    pub(crate) fn new(api: &'a ApiServer, binary: &Path) -> Result<Self> {
        fs::create_dir(api.path("logs"))?;
        fs::create_dir(api.path("bin"))?;
        std::os::unix::fs::symlink(binary, api.path("bin/milena"))?;
        api.write("hosts", "")?;
        api.write("nsswitch.conf", "hosts: files\n")?;
        Ok(Self { api, addresses: BTreeMap::new(), pods: BTreeMap::new(), crashed: Vec::new() })
    }

    /// Runs the pods until the sender is dropped. Fails if any but a job's has exited with an error.
    pub(crate) fn run(mut self, stop: &Receiver<()>) -> Result<()> {
        let mut log = File::create(self.api.path("logs/kubelet"))?;
        for round in (0..).take_while(|_| stop.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout)) {
            let pods = self.api.get("pods")?;
            // An object may be missing, or may have changed since it was read. The next round tries again.
            let mut outcomes = vec![self.publish(items(&pods["items"]))];
            outcomes.extend(items(&pods["items"]).iter().map(|pod| self.sync(pod)));
            if round % VOLUME_ROUNDS == 0 {
                outcomes.extend(self.pods.values().map(|pod| pod.update_volumes(self.api)));
            }
            for error in outcomes.into_iter().filter_map(Result::err) {
                writeln!(log, "{error:#}")?;
            }
        }
        ensure!(self.crashed.is_empty(), "pods have crashed: {:?}", self.crashed);
        Ok(())
    }

    /// The address of the node with this pod's name. Its zone ends as that name does.
    fn address(&mut self, name: &str) -> Result<String> {
        if !self.addresses.contains_key(name) {
            let [high, low] = self.api.port.to_be_bytes();
            let address = format!("127.{high}.{low}.{}", self.addresses.len() + 1);
            let zone = format!("zone-{}", &name[name.len() - 1..]);
            let node = json!({
                "metadata": { "name": name, "labels": { "topology.kubernetes.io/zone": zone } },
                "status": { "addresses": [{ "type": "InternalIP", "address": address }] },
            });
            self.api.request("POST", "nodes", &node)?;
            self.addresses.insert(name.to_owned(), address);
        }
        Ok(self.addresses[name].clone())
    }

    fn sync(&mut self, object: &Value) -> Result<()> {
        let api = self.api;
        let [name, uid] = ["name", "uid"].map(|field| text(&object["metadata"][field]));
        let path = format!("namespaces/kafka/pods/{name}");
        let address = self.address(name)?;
        let is_deleted = !object["metadata"]["deletionTimestamp"].is_null();
        if object["spec"]["nodeName"].is_null() {
            // As with the scheduler, a pod that waits for its volumes has no node.
            Pod::new(api, object, &address)?;
            let binding = json!({ "metadata": { "name": name }, "target": { "name": name } });
            return api.request("POST", &format!("{path}/binding"), &binding).map(drop);
        }
        let pod = match self.pods.entry(uid.to_owned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(_) if is_deleted => {
                let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": uid } });
                return api.request("DELETE", &path, &options).map(drop);
            }
            Entry::Vacant(_) if object["status"]["phase"] != "Pending" => return Ok(()),
            Entry::Vacant(entry) => entry.insert(Pod::new(api, object, &address)?),
        };
        if let Some(process) = pod.process.as_mut().filter(|_| is_deleted && !pod.is_stopping) {
            pod.is_stopping = true;
            process.signal(Signal::TERM)?;
        }
        let exit = pod.advance(api)?;
        let phase = exit.map_or("Running", |exit| if exit.success() { "Succeeded" } else { "Failed" });
        let is_ready_now = exit.is_none() && !is_deleted && pod.passes_probes();
        if object["status"]["phase"] != phase || is_ready(object) != is_ready_now {
            let now = system::output(Command::new("date").args(["-u", "+%FT%TZ"]))?;
            let status = if is_ready_now { "True" } else { "False" };
            let conditions = json!([{ "type": "Ready", "status": status, "lastTransitionTime": now }]);
            let patch = json!({ "status": { "phase": phase, "conditions": conditions } });
            api.request("PATCH", &format!("{path}/status"), &patch)?;
        }
        if let Some(exit) = exit {
            self.pods.remove(uid);
            if !exit.success() && object["spec"]["restartPolicy"] == "Always" {
                self.crashed.push(format!("{name} ({exit})"));
            }
        }
        Ok(())
    }

    /// Gives the services their names and load balancers.
    fn publish(&mut self, pods: &[Value]) -> Result<()> {
        let mut hosts = "127.0.0.1 localhost\n".to_owned();
        for service in items(&self.api.get("services")?["items"]) {
            let name = text(&service["metadata"]["name"]);
            let spec = &service["spec"];
            for pod in pods.iter().filter(|pod| is_endpoint(spec, pod)) {
                let address = self.address(text(&pod["metadata"]["name"]))?;
                let external = text(&service["metadata"]["annotations"]["external-dns.alpha.kubernetes.io/hostname"]);
                hosts += &format!("{address} {name}.kafka.svc {external}\n");
                if pod["spec"]["subdomain"] == name {
                    hosts += &format!("{address} {}.{name}.kafka.svc\n", text(&pod["spec"]["hostname"]));
                }
                if spec["type"] == "LoadBalancer" && service["status"]["loadBalancer"]["ingress"].is_null() {
                    let patch = json!({ "status": { "loadBalancer": { "ingress": [{ "ip": address }] } } });
                    self.api.request("PATCH", &format!("namespaces/kafka/services/{name}/status"), &patch)?;
                }
            }
        }
        // The pods have this file mounted, so it is overwritten with one block, and never empty.
        let mut file = File::options().write(true).open(self.api.path("hosts"))?;
        Ok(file.write_all(format!("{hosts:\n<4096}").as_bytes())?)
    }
}

fn is_ready(pod: &Value) -> bool {
    items(&pod["status"]["conditions"]).iter().any(|it| it["type"] == "Ready" && it["status"] == "True")
}

fn is_endpoint(service: &Value, pod: &Value) -> bool {
    let mut selector = service["selector"].as_object().into_iter().flatten();
    selector.all(|(key, value)| pod["metadata"]["labels"][key] == *value)
        && (is_ready(pod) || service["publishNotReadyAddresses"] == true)
}
