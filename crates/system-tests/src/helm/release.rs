//! The release `shop` in a cluster of Kubernetes, and its clients.

use anyhow::{Result, ensure};
use milena_testkit::wait::wait_for;
use serde_json::{Value, json};

use crate::kubernetes::cluster::Cluster;
use crate::sandbox::Sandbox;

pub(super) type Scenario = fn(&Release<'_>) -> Result<()>;

pub(super) struct Release<'a> {
    pub(super) sandbox: &'a Sandbox,
    pub(super) cluster: Cluster<'a>,
}

/// Runs a scenario in a new cluster, with the chart in the directory `chart`.
pub(super) fn run(sandbox: &Sandbox, scenario: Scenario) -> Result<()> {
    sandbox.run("ln -s repository/deploy/helm/milena chart")?;
    let release = Release { sandbox, cluster: Cluster::start(sandbox)? };
    scenario(&release)?;
    release.cluster.check_no_crash()
}

impl Release<'_> {
    /// Runs a command of Helm, which waits until all pods are updated and ready.
    pub(super) fn helm(&self, line: &str) -> Result<String> {
        self.start_helm(&format!("{line} --wait"))
    }

    /// Runs a command of Helm, which waits only for its hooks.
    pub(super) fn start_helm(&self, line: &str) -> Result<String> {
        self.sandbox.run(&format!("helm {line} --timeout=10m"))
    }

    pub(super) fn upgrade(&self, values: &str) -> Result<String> {
        let notes = self.helm(&format!("upgrade shop chart --reuse-values --set {values}"))?;
        let count = |field| self.cluster.kubectl(&format!("get statefulsets -o jsonpath={{.items[*].{field}}}"));
        ensure!(count("status.updatedReplicas")? == count("spec.replicas")?, "Helm has not waited for the rollout");
        Ok(notes)
    }

    /// Runs a program in a pod's first container, in the parent of its mount paths.
    pub(super) fn exec(&self, pod: &str, line: &str) -> Result<String> {
        self.cluster.kubectl(&format!("exec {pod} -- env -C /mnt/milena {line}"))
    }

    /// Repeats a command that only reads, until its JSON output has this value.
    pub(super) fn await_json(&self, line: &str, pointer: &str, expected: &Value) -> Result<()> {
        wait_for(line, || {
            let output: Value = serde_json::from_str(&self.sandbox.milena(&format!("{line} -o json"))?)?;
            ensure!(output.pointer(pointer) == Some(expected), "expected {expected} at {pointer} of {output}");
            Ok(())
        })
    }

    /// Waits until the cluster is healthy with exactly these nodes.
    pub(super) fn await_nodes(&self, brokers: &[i32], voters: &[i32]) -> Result<()> {
        self.await_json("cluster health", "/voters", &json!(voters))?;
        self.await_json("cluster health", "/brokers", &json!(brokers))
    }

    /// Writes the client settings of docs/operate/kubernetes.md.
    pub(super) fn log_in(&self, servers: &str, authority: &str, user: &str, password: &str) -> Result<()> {
        let settings = format!(
            "bootstrap.servers={servers}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512
            ssl.truststore.type=PEM\nssl.truststore.location={authority}
            sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
            username=\"{user}\" password=\"{password}\";"
        );
        self.sandbox.write("client.properties", &settings)
    }

    pub(super) fn log_in_as_admin(&self, servers: &str) -> Result<()> {
        self.sandbox.write("ca.crt", &self.cluster.secret("shop-ca", "tls.crt")?)?;
        self.log_in(servers, "ca.crt", "admin", &self.cluster.secret("shop-users", "admin")?)
    }

    /// Replaces a pod and its volume `data`.
    pub(super) fn lose_volume(&self, pod: &str) -> Result<()> {
        self.cluster.kubectl(&format!("delete pvc/data-{pod} pod/{pod}"))?;

        // Kubernetes may create the pod just before the old claim is gone. It adds a new one only when the set changes.
        self.cluster.kubectl(&format!("annotate statefulsets --all --overwrite replaced={pod}")).map(drop)
    }
}
