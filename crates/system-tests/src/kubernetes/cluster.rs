//! Kubernetes in a sandbox: a control plane, cluster DNS, and three machines without zones that each have a kubelet, containerd and
//! kube-proxy. All commands use the namespace `kafka`, which enforces the restricted pod security level.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use milena_testkit::wait::wait_for;
use serde_json::{Deserializer, Value};

use crate::packages::VERSION;
use crate::sandbox::Sandbox;

pub(crate) const MACHINES: [&str; 3] = ["machine-1", "machine-2", "machine-3"];
/// A pod with this annotation may crash.
pub(crate) const EXPECTS_CRASH: &str = "expects-crash";
/// Besides the version. All name the image under test, which the chart of the previous release thus also runs.
const TAGS: &str = "0.1.3 next";

pub(crate) struct Cluster<'a> {
    pub(crate) sandbox: &'a Sandbox,
}

impl<'a> Cluster<'a> {
    pub(crate) fn start(sandbox: &'a Sandbox) -> Result<Self> {
        sandbox.build_image()?;
        sandbox.run(&format!("kubernetes start {VERSION} {TAGS}"))?;

        let cluster = Self { sandbox };
        cluster.kubectl("create namespace kafka")?;
        cluster.kubectl("label namespace kafka pod-security.kubernetes.io/enforce=restricted")?;
        wait_for("the controllers", || cluster.kubectl("get serviceaccount default"))?;
        sandbox.run("cloud")?;
        Ok(cluster)
    }

    pub(crate) fn kubectl(&self, line: &str) -> Result<String> {
        self.sandbox.run(&format!("kubectl {line}"))
    }

    pub(crate) fn secret(&self, name: &str, key: &str) -> Result<String> {
        let data = self.kubectl(&format!("get secret {name} -o jsonpath={{.data}}"))?;
        let data: BTreeMap<String, String> = serde_json::from_str(&data)?;
        ensure!(data.contains_key(key), "{name} has no {key}");
        Ok(String::from_utf8(BASE64_STANDARD.decode(&data[key])?)?)
    }

    pub(crate) fn machine_of(&self, pod: &str) -> Result<String> {
        self.kubectl(&format!("get pod {pod} -o jsonpath={{.spec.nodeName}}"))
    }

    /// Runs `meanwhile` while a machine is dead. The status of its pods stays, and their deletion does not end.
    pub(crate) fn without_machine(&self, machine: &str, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
        let number = machine.trim_start_matches("machine-");
        // The scheduler would use it until its lease has expired.
        self.kubectl(&format!("cordon {machine}"))?;
        self.sandbox.run(&format!("kubernetes enter_at {}", if number == "1" { 2 } else { 1 }))?;
        self.sandbox.run(&format!("machine cut {number}"))?;
        meanwhile()?;

        self.sandbox.run(&format!("machine boot {number} kubelet"))?;
        self.kubectl(&format!("uncordon {machine}")).map(drop)
    }

    /// How often all containers of all present and former pods, whose names begin like this, have logged a text.
    pub(crate) fn count_in_log(&self, pod: &str, part: &str) -> Result<usize> {
        let logs = format!("find logs/pods -type f -path 'logs/pods/kafka_{pod}[-_]*' -exec cat {{}} +");
        Ok(self.sandbox.shell(&logs)?.matches(part).count())
    }

    pub(crate) fn await_log(&self, pod: &str, part: &str, count: usize) -> Result<()> {
        wait_for(part, || {
            ensure!(self.count_in_log(pod, part)? >= count, "{pod} has not logged it");
            Ok(())
        })
    }

    /// Fails if a container has ever exited with an error, except in a job.
    pub(crate) fn check_no_crash(&self) -> Result<()> {
        let states = fs::read(self.sandbox.path("logs/pods.json"))?;
        // The last state may be incomplete.
        let pods = Vec::from_iter(Deserializer::from_slice(&states).into_iter::<Value>().map_while(Result::ok));
        ensure!(!pods.is_empty(), "no pod was seen");

        let crashes = BTreeSet::from_iter(pods.iter().flat_map(crashes));
        ensure!(crashes.is_empty(), "containers have crashed: {crashes:?}");
        Ok(())
    }
}

fn crashes(pod: &Value) -> Vec<String> {
    if pod["spec"]["restartPolicy"] != "Always" || pod["metadata"]["annotations"][EXPECTS_CRASH].is_string() {
        return Vec::new();
    }

    let mut crashes = Vec::new();
    for container in ["initContainerStatuses", "containerStatuses"].iter().flat_map(|key| items(&pod["status"][key])) {
        for end in ["state", "lastState"].map(|key| &container[key]["terminated"]) {
            // The other reasons are those of a container that has never started, or whose machine has died.
            if end["reason"] == "Error" || end["reason"] == "OOMKilled" || end["reason"] == "StartError" {
                let [pod, container] = [&pod["metadata"], container].map(|object| text(&object["name"]));
                crashes.push(format!("{container} in {pod}, with code {}", end["exitCode"]));
            }
        }
    }
    crashes
}

/// The elements of a list that may be absent.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// A string that may be absent.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
