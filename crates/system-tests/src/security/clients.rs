//! Real clients produce and consume over mutual TLS and over SASL_SSL. Only the expected principal has ACLs.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::cache;
use milena_testkit::tool::Tool;
use serde_json::{Value, json};

use super::node::{CAROL, Node};
use super::responses::{items, text};
use super::sasl::{SCRAM_256, SCRAM_512, login, password};
use super::{Suite, jwt, local_cluster};
use crate::languages::{build_go, node_project, python};
use crate::system;

/// Kafka's client, librdkafka, franz-go or KafkaJS.
#[derive(Debug)]
pub(super) enum Client {
    Java,
    Python,
    Go,
    Node,
}

impl Client {
    /// Builds the program, and returns its command. The Java client has none, since it is running already.
    fn build(&self) -> Result<Vec<PathBuf>> {
        match self {
            Self::Java => Ok(Vec::new()),
            Self::Python => Ok(vec![python()?.into(), cache::repository().join("compat/security/secure_client.py")]),
            Self::Go => Ok(vec![build_go("compat/go/secure")?]),
            Self::Node => {
                let dir = &node_project(Tool::NodeSecure, &["secure-client.mjs", "eslint.config.mjs"])?;
                system::run(Command::new(dir.join("node_modules/.bin/eslint")).current_dir(dir))?;
                Ok(vec!["node".into(), dir.join("secure-client.mjs")])
            }
        }
    }

    /// Runs the client with a certificate and with each mechanism, and the Java client also on a secured cluster.
    pub(super) fn check(&self, suite: &Suite) -> Result<()> {
        let command = self.build()?;
        let mutual = Node::start(suite, "ssl p12 required", Vec::new())?;
        let sasl = Node::start(suite, "sasl-ssl jks oauth", Vec::new())?;
        let token = jwt::sign(suite.fixtures.dir(), &Value::Null)?;
        let runs = [
            (&mutual, json!({"certificate": "carol", "user": CAROL})),
            (&sasl, login("PLAIN", "alice")),
            (&sasl, login(SCRAM_256, "bob")),
            (&sasl, login(SCRAM_512, "bob")),
            (&sasl, json!({"mechanism": "OAUTHBEARER", "user": "alice", "password": token})),
        ];
        for (node, login) in &runs {
            round_trip(suite, &command, node, login).with_context(|| format!("{self:?} with {login}"))?;
        }
        if matches!(self, Self::Java) {
            local_cluster::check(suite).context("Java with `milena start --nodes 3 --secure`")?;
        }
        Ok(())
    }
}

fn round_trip(suite: &Suite, command: &[PathBuf], node: &Node, login: &Value) -> Result<()> {
    // The mechanism is also the name of the topic and of the group.
    let (name, user) = (login["mechanism"].as_str().unwrap_or("TLS"), text(&login["user"]));
    let mut admin = node.log_in("admin")?;
    admin.create_topic(name, 1)?;
    admin.grant(user, &[format!("+Read,Write Topic {name}"), format!("+Read Group {name}")])?;
    // The largest values span many TLS records.
    let values: Vec<_> = (0..18).map(|power| format!("{power:02}").repeat(1 << power)).collect();
    let consumed = if let [program, args @ ..] = command {
        fs::write(suite.fixtures.dir().join("values.txt"), values.join("\n"))?;
        let mut command = suite.fixtures.command("timeout", "120");
        system::output(command.arg(program).args(args).args([&node.addr()?.to_string(), name, user, &password(login)]))?
    } else {
        let sent = suite.java()?.run(node, login, json!({"action": "produce", "topic": name, "values": values}))?;
        ensure!(sent["sent"] == values.len(), "{sent}");
        let consume = json!({"action": "consume", "topic": name, "group": name, "count": values.len()});
        let consumed = suite.java()?.run(node, login, consume)?;
        ensure!(consumed["exception"].is_null(), "{consumed}");
        items(&consumed["values"]).iter().map(text).collect::<Vec<_>>().join("\n")
    };
    ensure!(consumed.lines().eq(&values), "other values were consumed: {consumed:.200}");
    let committed = admin.call_ok("OffsetFetch", 7, &json!({"groupId": name, "topics": null}))?;
    ensure!(committed["topics"][0]["partitions"][0]["committedOffset"] == values.len(), "{committed}");
    Ok(())
}
