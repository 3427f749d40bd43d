//! Tries each way to harm a protected topic, under a Milena controller. Broker 3 starts without replicas.

use std::process::Command;

use anyhow::{Result, bail, ensure};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster};
use milena_testkit::server::{Kind, Options};
use milena_testkit::wait::{poll, wait_for};
use milena_testkit::{cache, oracle, system};
use serde_json::{Value, json};

use crate::languages::python;
use crate::tools::java::{Tools, run_output};

pub(super) const POLICY_VIOLATION: i64 = 44;

const POLICIES: &str = "milena.policy.p.topics=*,milena.policy.p.protect=true,milena.policy.p.min.replication.factor=2,\
                        milena.policy.p.max.partitions=2,milena.policy.q.topics=[table,ledger],\
                        milena.policy.q.config.cleanup.policy=compact";
const SET_DEFAULT: &str = "ConfigCommand --alter --entity-type brokers --entity-default --add-config";
const RECORDS: &str = "one\ntwo\n";
const REFUSED: [&str; 11] = [
    "TopicCommand --delete --topic orders",
    "TopicCommand --alter --topic orders --partitions 3",
    "TopicCommand --create --topic new --replica-assignment 1",
    "ConfigCommand --alter --topic orders --add-config retention.ms=7",
    "ConfigCommand --alter --topic orders --add-config retention.bytes=7",
    "ConfigCommand --alter --topic orders --add-config cleanup.policy=[compact,delete]",
    "ConfigCommand --alter --topic orders --add-config remote.log.delete.on.disable=true",
    "ConfigCommand --alter --topic orders --delete-config retention.ms",
    "ConfigCommand --alter --topic table --delete-config cleanup.policy",
    "ConfigCommand --alter --broker-defaults --add-config log.retention.bytes=7",
    "ConfigCommand --alter --broker 2 --add-config log.cleanup.policy=compact",
];

pub(super) fn run(controller: &Options, broker: &Options) -> Result<()> {
    let Kind::Milena(binary) = controller.kind() else { bail!("the controller must be Milena") };
    let has_milena_brokers = matches!(broker.kind(), Kind::Milena(_));
    let cluster = Cluster::start(controller.clone(), vec![broker.clone(); 3])?;
    let milena = |line: &str| {
        let mut command = Command::new(binary);
        command.args(line.split(' ')).env("MILENA_BOOTSTRAP_SERVERS", cluster.bootstrap());
        command
    };
    let mut tools = KafkaTools { cluster: &cluster, jvm: Tools::start(&oracle::jars()?)? };

    cluster.create_topic("orders", &[&[1, 2], &[1, 2]], &[("retention.ms", "-1")])?;
    cluster.create_topic("table", &[&[1, 2]], &[("cleanup.policy", "compact")])?;
    let records = std::fs::File::open(tools.file(RECORDS)?)?;
    system::run(milena("produce orders -p 0").stdin(records))?;

    tools.expect(&format!("{SET_DEFAULT} milena.policy.p.protct=true"), "its settings are")?;
    tools.expect(&format!("{SET_DEFAULT} {POLICIES}"), "Completed")?;
    poll("the policies", || system::output(&mut milena("config describe broker 1")), |it| it.contains("p.protect"))?;

    send_requests(&cluster)?;
    tools.try_all(has_milena_brokers)?;
    let program = cache::repository().join("compat/policies/refused.py");
    system::run(Command::new(python()?).arg(program).arg(cluster.bootstrap()).arg(broker.kind().name()))?;

    system::run(&mut milena("cluster rebalance --execute"))?;
    wait_for("a replica on broker 3", || {
        let all = [cluster.partitions("orders")?, cluster.partitions("table")?].concat();
        ensure!(all.iter().any(|it| it.isr.contains(&3)), "{all:?}");
        Ok(())
    })?;
    let read = system::output(&mut milena("consume orders --from beginning -e"))?;
    ensure!(read.trim() == RECORDS.trim(), "the topic has {read:?}");

    let finding = if has_milena_brokers { "p, q: no violations" } else { "enforce no policy: 1, 2, 3" };
    poll(finding, || Ok(run_output(&mut milena("doctor"))?.out), |printed| printed.contains(finding)).map(drop)
}

/// The requests that no tool sends, to a broker and to the controller's listener.
fn send_requests(cluster: &Cluster) -> Result<()> {
    let metadata = cluster.call("Metadata", 12, &json!({"topics": [{"name": "orders"}]}))?;
    let by_id = json!({"topics": [{"name": null, "topicId": metadata["topics"][0]["topicId"]}], "timeoutMs": 60_000});
    let only = |kind: i8, name: &str, key: &str| -> Value {
        json!({"resources": [{"resourceType": kind, "resourceName": name, "configs": [{"name": key, "value": "1"}]}]})
    };

    for mut client in [cluster.node(1).client()?, cluster.controller_client(CONTROLLER_ID)?] {
        for (api, version, body, code) in [
            // It omits the policies.
            ("AlterConfigs", 2, only(4, "", "min.insync.replicas"), 0),
            ("AlterConfigs", 2, only(2, "table", "min.insync.replicas"), POLICY_VIOLATION),
            ("IncrementalAlterConfigs", 1, only(2, "orders", "retention.ms"), POLICY_VIOLATION),
            ("DeleteTopics", 1, json!({"topicNames": ["orders"], "timeoutMs": 60_000}), POLICY_VIOLATION),
            ("DeleteTopics", 6, by_id.clone(), POLICY_VIOLATION),
        ] {
            let response = client.call(api, version, &body)?;
            ensure!(response["responses"][0]["errorCode"] == code, "{api} {body}: {response}");
        }
    }
    Ok(())
}

struct KafkaTools<'a> {
    cluster: &'a Cluster,
    jvm: Tools,
}

impl KafkaTools<'_> {
    fn try_all(&mut self, has_milena_brokers: bool) -> Result<()> {
        for line in REFUSED {
            self.expect(line, "Policy p ")?;
        }
        let controller = self.cluster.bootstrap_controllers();
        self.expect(&format!("{SET_DEFAULT} log.retention.bytes=7 --bootstrap-controller {controller}"), "Policy p ")?;

        let file =
            self.file(r#"{"version": 1, "partitions": [{"topic": "orders", "partition": 0, "replicas": [1]}]}"#)?;
        self.expect(
            &format!("reassign.ReassignPartitionsCommand --execute --reassignment-json-file {file}"),
            "Policy p ",
        )?;

        // Only the leader can refuse this.
        if has_milena_brokers {
            let file =
                self.file(r#"{"version": 1, "partitions": [{"topic": "orders", "partition": 0, "offset": -1}]}"#)?;
            self.expect(&format!("DeleteRecordsCommand --offset-json-file {file}"), "PolicyViolationException")?;
        }
        Ok(())
    }

    /// Runs a tool, which must print `text`.
    fn expect(&mut self, line: &str, text: &str) -> Result<()> {
        let mut words = Vec::from_iter(line.split(' ').map(str::to_owned));
        if !line.contains("--bootstrap-controller") {
            words.extend(["--bootstrap-server".to_owned(), self.cluster.bootstrap()]);
        }

        let output = self.jvm.run(&words[0], "", &words[1..])?;
        ensure!(output.out.contains(text) || output.err.contains(text), "{line} did not print {text:?}: {output:?}");
        Ok(())
    }

    /// Writes a tool's input, and returns its path.
    fn file(&self, contents: &str) -> Result<String> {
        let path = self.cluster.node(1).dir().join("input");
        std::fs::write(&path, contents)?;
        Ok(path.display().to_string())
    }
}
