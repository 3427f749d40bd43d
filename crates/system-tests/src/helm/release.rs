//! The release `shop` in a namespace that enforces the restricted pod security level, and its clients.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_testkit::server::process::Process;
use milena_testkit::system;
use milena_testkit::wait::wait_for;
use serde_json::{Value, json};

use super::chart;
use crate::kubernetes::api_server::ApiServer;
use crate::kubernetes::kubelet::Kubelet;
use crate::kubernetes::pod::{data, in_network};

const RECORD_INTERVAL: Duration = Duration::from_millis(10);

pub(super) type Scenario = fn(&Release<'_>) -> Result<()>;

pub(super) struct Release<'a> {
    pub(super) api: &'a ApiServer,
    helm: PathBuf,
}

/// Runs a scenario while pods run. After a failure, their logs are kept.
pub(super) fn run(mut api: ApiServer, helm: PathBuf, binary: &Path, scenario: Scenario) -> Result<()> {
    api.start_controllers()?;
    api.kubectl("create namespace kafka")?;
    api.kubectl("label namespace kafka pod-security.kubernetes.io/enforce=restricted")?;
    wait_for("the controllers", || api.get("serviceaccounts/default")).with_context(|| api.log_tail())?;
    system::run(Command::new("cp").arg("-r").arg(chart()).arg(api.path("chart")))?;
    let kubelet = Kubelet::new(&api, binary)?;
    let outcome = std::thread::scope(|scope| {
        let (running, stop) = mpsc::channel();
        let kubelet = scope.spawn(move || kubelet.run(&stop));
        let outcome = scenario(&Release { api: &api, helm });
        drop(running);
        outcome.and(kubelet.join().expect("the kubelet has panicked"))
    });
    let Err(error) = outcome else { return Ok(()) };
    let logs = tempfile::TempDir::with_prefix("milena-helm-")?.keep();
    fs::rename(api.path("logs"), &logs)?;
    Err(error.context(format!("the pods' logs are in {}", logs.display())))
}

impl Release<'_> {
    /// Runs a command of Helm, which waits until all pods are updated and ready.
    pub(super) fn helm(&self, line: &str) -> Result<String> {
        self.start_helm(&format!("{line} --wait"))
    }

    /// Runs a command of Helm, which waits only for its hooks.
    pub(super) fn start_helm(&self, line: &str) -> Result<String> {
        let line = format!("--kubeconfig=kubeconfig {line} --timeout=10m");
        system::output(&mut self.api.command(self.helm.clone(), &line))
    }

    pub(super) fn upgrade(&self, values: &str) -> Result<String> {
        let notes = self.helm(&format!("upgrade shop chart --reuse-values --set {values}"))?;
        let count = |field| self.api.kubectl(&format!("get statefulsets -o jsonpath={{.items[*].{field}}}"));
        ensure!(count("status.updatedReplicas")? == count("spec.replicas")?, "Helm has not waited for the rollout");
        Ok(notes)
    }

    /// Runs a program as in a node's container, in the parent of its mount paths.
    pub(super) fn exec(&self, pod: &str, line: &str) -> Result<String> {
        let uid = self.api.kubectl(&format!("get pod {pod} -o jsonpath={{.metadata.uid}}"))?;
        let root = self.api.path(format!("pods/{uid}/kafka")).display().to_string();
        self.run(&format!("env -C {root} XDG_CONFIG_HOME={root}/run {line}"))
    }

    /// Runs a program that can resolve the cluster's names.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        system::output(in_network(self.api).args(line.split(' ')))
    }

    /// Runs a command with the settings of [`log_in`](Self::log_in).
    pub(super) fn milena(&self, line: &str) -> Result<String> {
        self.run(&format!("milena {line} --command-config client.properties"))
    }

    /// Repeats a command that only reads, until its JSON output has this value.
    pub(super) fn await_json(&self, line: &str, pointer: &str, expected: &Value) -> Result<()> {
        wait_for(line, || {
            let output: Value = serde_json::from_str(&self.milena(&format!("{line} -o json"))?)?;
            ensure!(output.pointer(pointer) == Some(expected), "expected {expected} at {pointer} of {output}");
            Ok(())
        })
    }

    /// Waits until the cluster is healthy with exactly these nodes.
    pub(super) fn await_nodes(&self, brokers: &[i32], voters: &[i32]) -> Result<()> {
        self.await_json("cluster health", "/voters", &json!(voters))?;
        self.await_json("cluster health", "/brokers", &json!(brokers))
    }

    pub(super) fn await_log(&self, pod: &str, part: &str, count: usize) -> Result<()> {
        wait_for(part, || {
            ensure!(self.count_in_log(pod, part)? >= count, "{pod} has not logged it");
            Ok(())
        })
    }

    pub(super) fn count_in_log(&self, pod: &str, part: &str) -> Result<usize> {
        Ok(fs::read_to_string(self.api.path("logs").join(pod))?.matches(part).count())
    }

    pub(super) fn secret(&self, name: &str, key: &str) -> Result<String> {
        data(self.api, "secrets", name)?.remove(key).with_context(|| format!("{name} has no {key}"))
    }

    /// Writes the client settings of docs/operate/kubernetes.md.
    pub(super) fn log_in(&self, servers: &str, authority: &str, user: &str, password: &str) -> Result<()> {
        let settings = format!(
            "bootstrap.servers={servers}\nsecurity.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512
            ssl.truststore.type=PEM\nssl.truststore.location={authority}
            sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
            username=\"{user}\" password=\"{password}\";"
        );
        self.api.write("client.properties", &settings)
    }

    pub(super) fn log_in_as_admin(&self, servers: &str) -> Result<()> {
        self.api.write("ca.crt", &self.secret("shop-ca", "tls.crt")?)?;
        self.log_in(servers, "ca.crt", "admin", &self.secret("shop-users", "admin")?)
    }

    /// Replaces a pod and its volume `data`.
    pub(super) fn lose_volume(&self, pod: &str) -> Result<()> {
        self.api.kubectl(&format!("delete pvc/data-{pod} pod/{pod}")).map(drop)
    }

    /// Writes to a new topic with acks=all during `changes`. No write may fail, and each record must be there once afterwards.
    pub(super) fn under_load(&self, changes: impl FnOnce() -> Result<()>) -> Result<()> {
        self.milena("topic create load -p 6")?;
        let mut command = in_network(self.api);
        command.args("milena produce load -k : -X acks=all --command-config client.properties".split(' '));
        let log = fs::File::create(self.api.path("logs/producer"))?;
        let mut producer = Process::spawn(command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log))?;
        let mut input = producer.child().stdin.take().context("no pipe")?;
        let (running, stop) = mpsc::channel::<()>();
        let writer = std::thread::spawn(move || {
            let numbers =
                (0_usize..).take_while(|_| stop.recv_timeout(RECORD_INTERVAL) == Err(RecvTimeoutError::Timeout));
            numbers.map_while(|number| writeln!(input, "{number}:{number}").ok()).count()
        });
        changes()?;
        drop(running);
        let count = writer.join().expect("the writer has panicked");
        ensure!(producer.wait()?.success(), "a write has failed");
        let records = self.milena("consume load --from beginning -e")?;
        let mut numbers = records.lines().map(str::parse).collect::<Result<Vec<usize>, _>>()?;
        numbers.sort_unstable();
        ensure!(count > 0 && numbers.iter().copied().eq(0..count), "wrote {count} records, read {}", numbers.len());
        Ok(())
    }
}
