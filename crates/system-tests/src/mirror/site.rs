//! A cluster as its operator sees it, through Milena's commands. A target's only mirror is named `old`.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::client::RawClient;
use milena_testkit::wait::{poll, wait_for};
use serde_json::{Value, json};

use super::lab::Lab;
use super::records::Log;
use crate::security::responses::{items, text};

#[derive(Clone, Copy)]
pub(super) struct Site<'a> {
    pub(super) lab: &'a Lab,
    /// Only commands with `--command-config` can use a listener with TLS or SASL.
    pub(super) addr: SocketAddr,
}

impl<'a> Site<'a> {
    pub(super) fn client(self) -> Result<RawClient> {
        RawClient::connect(self.addr)
    }

    /// With ZooKeeper, a broker responds before it has metadata.
    pub(super) fn await_broker(self) -> Result<()> {
        let metadata = || self.client()?.call("Metadata", 7, &json!({"topics": []}));
        poll("the broker", metadata, |it| it["controllerId"] != -1 && !items(&it["brokers"]).is_empty()).map(drop)
    }

    /// Runs a command, which must succeed, and returns its output.
    pub(super) fn run(self, line: &str) -> Result<String> {
        let timeout = if line.starts_with("kafka-") { "" } else { "--timeout 120" };
        self.lab.execute(&format!("{line} --bootstrap-server {} {timeout}", self.addr))
    }

    pub(super) fn expect_failure(self, line: &str, expected: &str) -> Result<()> {
        match self.run(line) {
            Ok(output) => bail!("`{line}` has succeeded: {output}"),
            Err(error) if error.root_cause().to_string().contains(expected) => Ok(()),
            Err(error) => Err(error.context(format!("expected `{expected}`"))),
        }
    }

    /// Repeats a command that only reads, until its output has `expected`.
    pub(super) fn await_output(self, line: &str, expected: &str) -> Result<()> {
        wait_for(&format!("`{expected}` from `{line}`"), || {
            let output = self.run(line)?;
            ensure!(output.contains(expected), "{output}");
            Ok(())
        })
    }

    pub(super) fn set_password(self, user: &str, password: &str) -> Result<()> {
        self.lab.write("password", password)?;
        self.run(&format!("user set {user} --password-file password")).map(drop)
    }

    /// Partition 0 of a topic.
    pub(super) fn log(self, topic: &'a str) -> Log<'a> {
        Log { site: self, topic, partition: 0 }
    }

    pub(super) fn create(self, topic: &'a str, flags: &str) -> Result<Log<'a>> {
        self.run(&format!("topic create {topic} {flags}"))?;
        self.log(topic).await_leader()?;
        Ok(self.log(topic))
    }

    pub(super) fn recreate(self, topic: &'a str) -> Result<Log<'a>> {
        self.run(&format!("topic delete {topic}"))?;
        // With ZooKeeper, the name stays taken after the topic has left the metadata.
        wait_for("the deletion", || self.run(&format!("topic create {topic} --dry-run")))?;
        self.create(topic, "")
    }

    /// The values that a `read_committed` consumer gets at once.
    pub(super) fn values(self, topic: &str) -> Result<Vec<String>> {
        // Without `--exit`, a shorter partition would be awaited for ever.
        let until = self.log(topic).unstable_from()?.map(|offset| format!("--until {offset}")).unwrap_or_default();
        Ok(self.run(&format!("consume {topic} --from earliest --exit {until}"))?.lines().map(str::to_owned).collect())
    }

    pub(super) fn expect_values(self, topic: &str, expected: &str) -> Result<()> {
        let values = self.values(topic)?.join(" ");
        ensure!(values == expected, "{topic} has `{values}` instead of `{expected}`");
        Ok(())
    }

    /// Checks a group's offset in partition 0.
    pub(super) fn expect_offset(self, group: &str, topic: &str, expected: i64) -> Result<()> {
        let body = json!({"groupId": group, "topics": [{"name": topic, "partitionIndexes": [0]}]});
        let response = self.client()?.call("OffsetFetch", 5, &body)?;
        ensure!(
            response["topics"][0]["partitions"][0]["committedOffset"] == expected,
            "{group} is not at {expected}: {response}"
        );
        Ok(())
    }

    /// Mirrors all topics and groups.
    pub(super) fn mirror(self, source: SocketAddr) -> Result<()> {
        self.run(&format!("mirror create old --from {source} --execute")).map(drop)
    }

    pub(super) fn describe(self, mirror: &str) -> Result<Value> {
        Ok(self.run(&format!("mirror describe {mirror} -o json"))?.parse()?)
    }

    /// The status of a topic's first partition.
    pub(super) fn partition(self, topic: &str) -> Result<Value> {
        let mirror = self.describe("old")?;
        items(&mirror["partitions"])
            .iter()
            .find(|it| it["topic"] == topic)
            .cloned()
            .with_context(|| format!("{mirror}"))
    }

    /// Waits until this target has everything that its source has now.
    pub(super) fn await_complete(self) -> Result<()> {
        self.run("mirror describe old --wait 2m").map(drop)
    }

    /// Returns the reason.
    pub(super) fn await_halt(self, topic: &str) -> Result<String> {
        let partition = poll(&format!("{topic} to halt"), || self.partition(topic), |it| it["halt"].is_string())?;
        Ok(text(&partition["halt"]).to_owned())
    }
}
