//! A single node with the authorizer. Its listeners are `PLAINTEXT`, `CONTROLLER`, `SASL` for the super user `admin`,
//! and `TEST`, which the sections of `settings.txt` configure.

use std::net::SocketAddr;

use anyhow::Result;
use milena_testkit::server::Server;
use serde_json::{Value, json};

use super::Suite;
use super::connection::Connection;
use super::responses::{error, is_denied, items, text};
use super::sasl::{SCRAM_256, SCRAM_512, login};

pub(super) const CAROL: &str = "CN=carol,OU=Dev,O=Acme,C=DE";

/// Each of these users may describe one topic of its own, which shows the principal of any client.
const IDENTITIES: [&str; 13] = [
    "ANONYMOUS",
    "alice",
    "alice-partner",
    "bob",
    CAROL,
    "CN=rsaclient",
    "CN=old",
    "CN=erin,O=Acme\\, Inc.",
    "CN=Jürgen,UID=7,DC=example,DC=test",
    "OU=Dev+CN=gina,O=Acme",
    "DAVE@OPS",
    "carol",
    "billing",
];

/// The identities' topics, with their users.
fn identities() -> impl Iterator<Item = (String, &'static str)> {
    IDENTITIES.into_iter().enumerate().map(|(number, user)| (format!("identity-{number}"), user))
}

/// The principal of a client that may describe these topics.
pub(super) fn principal<'a>(topics: impl Iterator<Item = &'a Value> + Clone) -> Value {
    let visible: Vec<_> = identities().filter(|(topic, _)| topics.clone().any(|one| text(one) == topic)).collect();
    match visible[..] {
        [(_, user)] => format!("User:{user}").into(),
        _ => "somebody else".into(),
    }
}

impl Connection {
    /// The connection's principal, or the error of the whole Metadata request.
    pub(super) fn principal(&mut self) -> Result<Value> {
        let topics: Value = identities().map(|(topic, _)| json!({"name": topic})).collect();
        let response = self.call("Metadata", 13, &json!({"topics": topics, "allowAutoTopicCreation": false}))?;
        if response["errorCode"] != 0 {
            return Ok(error(&response).into());
        }
        Ok(principal(items(&response["topics"]).iter().filter(|topic| !is_denied(topic)).map(|topic| &topic["name"])))
    }
}

pub(super) struct Node {
    pub(super) server: Server,
    /// Whether the listener `TEST` uses TLS.
    pub(super) is_tls: bool,
}

impl Node {
    /// Starts a node. `admin`, `root`, `alice`, `bob` and `users` can log in with PLAIN, and `bob` also with SCRAM.
    pub(super) fn start(suite: &Suite, sections: &str, mut users: Vec<String>) -> Result<Self> {
        users.extend(["admin", "root", "alice", "bob"].map(str::to_owned));
        let options = suite.options.clone().listener("SASL").listener("TEST");
        let server = suite.fixtures.configure(options, &format!("authorizer node {sections}"), &users)?.start()?;
        let node = Self { server, is_tls: sections.contains("ssl") };
        let mut admin = node.log_in("admin")?;
        let rules: Vec<_> =
            identities().map(|(topic, user)| format!("+Describe Topic {topic} User:{user}@*")).collect();
        admin.grant("admin", &rules)?;
        for mechanism in [SCRAM_256, SCRAM_512] {
            admin.add_scram_user(&login(mechanism, "bob"))?;
        }
        Ok(node)
    }

    /// The address of the listener `TEST`.
    pub(super) fn addr(&self) -> Result<SocketAddr> {
        self.server.listener("TEST")
    }

    /// A connection of a PLAIN user to the listener `SASL`.
    pub(super) fn log_in(&self, user: &str) -> Result<Connection> {
        Connection::open(self.server.listener("SASL")?)?.logged_in(&login("PLAIN", user))
    }

    /// Creates the identities' topics, for clients that can only list existing topics.
    pub(super) fn create_identity_topics(&self) -> Result<()> {
        let topics = identities().map(|(topic, _)| json!({"name": topic, "numPartitions": 1, "replicationFactor": 1}));
        self.log_in("admin")?.call("CreateTopics", 7, &json!({"topics": topics.collect::<Value>()})).map(drop)
    }

    /// The `security.protocol` of a client of the listener `TEST`.
    pub(super) fn protocol(&self, login: &Value) -> &'static str {
        match (login["mechanism"].is_string(), self.is_tls) {
            (true, true) => "SASL_SSL",
            (true, false) => "SASL_PLAINTEXT",
            (false, _) => "SSL",
        }
    }
}
