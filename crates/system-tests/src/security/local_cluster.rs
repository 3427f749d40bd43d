//! The Java client uses `milena start --nodes 3 --secure` with the properties that the command writes.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Result, bail, ensure};
use milena_testkit::server::Kind;
use milena_testkit::server::process::Process;
use milena_testkit::wait::poll;
use serde_json::{Value, json};

use super::Suite;
use super::responses::merge;
use crate::system;

const ADMIN: &str = "milena-secure-cluster/admin.properties";

/// Commits a transaction on all three replicas, and reads it in a group. Its markers also pass between the nodes.
pub(super) fn check(suite: &Suite) -> Result<()> {
    let Kind::Milena(binary) = suite.options.kind() else { bail!("only Milena has --secure") };
    let binary = binary.canonicalize()?;
    let dir = tempfile::tempdir()?;
    let milena = |line: &str| {
        let mut command = Command::new(&binary);
        command.args(line.split(' ')).current_dir(&dir);
        command
    };
    let log = dir.path().join("log");
    let output = File::create(&log)?;
    let mut start =
        milena("start --nodes 3 --secure --no-registry --listen localhost:0 --override min.insync.replicas=3");
    let _cluster = Process::spawn(start.stdout(output.try_clone()?).stderr(output))?;
    poll("the cluster", || Ok(fs::read_to_string(&log)?), |log| log.contains("milena: ready"))?;
    system::run(&mut milena(&format!("topic create orders --command-config {ADMIN}")))?;

    let text = fs::read_to_string(dir.path().join(ADMIN))?;
    let admin: Value = text.lines().filter_map(|line| line.split_once('=')).collect();
    let run = |mut command: Value, properties: Value| {
        command["properties"] = merge(admin.clone(), &properties);
        suite.java()?.run_configured(&command)
    };
    let values = json!(["one", "two"]);
    let sent =
        run(json!({"action": "produce", "topic": "orders", "values": values}), json!({"transactional.id": "x"}))?;
    ensure!(sent["sent"] == 2, "{sent}");
    let consume = json!({"action": "consume", "topic": "orders", "group": "billing", "count": 2});
    let consumed = run(consume, json!({"isolation.level": "read_committed"}))?;
    ensure!(consumed["values"] == values, "{consumed}");
    let wrong = "org.apache.kafka.common.security.scram.ScramLoginModule required username=admin password=wrong;";
    let rejected = run(json!({"action": "list"}), json!({"sasl.jaas.config": wrong}))?;
    ensure!(rejected["exception"] == "SaslAuthenticationException", "{rejected}");
    Ok(())
}
