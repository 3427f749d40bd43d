//! The state of a running case, and the request templates of `requests.txt`.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::server::CLUSTER_ID;
use milena_testkit::wait::poll;
use milena_testkit::wire;
use serde_json::{Value, json};

use crate::security::admin::batch;
use crate::security::connection::Connection;
use crate::security::node::Node;
use crate::security::responses::{error, fields, int, items, merge, text};
use crate::security::sasl::login;
use crate::security::{Suite, data, jwt};

/// The attribute bit of a transactional batch.
const TRANSACTIONAL: i16 = 1 << 4;

pub(super) fn user_name(number: usize) -> String {
    format!("user{number:04}")
}

/// A request of `requests.txt`, with its variables filled in.
pub(super) struct Request {
    api: String,
    pub(super) version: i16,
    /// The names of the requests that prepare its state.
    pub(super) preparation: String,
    pub(super) body: Value,
}

impl Request {
    /// Replaces fields of the body.
    pub(super) fn with(self, changes: &Value) -> Self {
        Self { body: merge(self.body, changes), ..self }
    }

    pub(super) fn send(&self, connection: &mut Connection) -> Result<Value> {
        connection.call(&self.api, self.version, &self.body)
    }
}

pub(super) struct Context<'a> {
    pub(super) suite: &'a Suite,
    pub(super) node: &'a mut Node,
    /// A connection of the super user.
    pub(super) admin: Connection,
    /// The case's line, with its variables filled in.
    pub(super) case: Value,
    pub(super) user: String,
    pub(super) prefix: String,
    pub(super) topic: String,
    /// The fields of the preparing responses.
    pub(super) variables: Value,
    templates: String,
}

impl<'a> Context<'a> {
    /// Creates the case's ACLs and quotas. `number` is unique on the node.
    pub(super) fn new(suite: &'a Suite, node: &'a mut Node, number: usize, case: &Value) -> Result<Self> {
        let prefix = format!("case{number:04}");
        let mut cx = Self {
            suite,
            admin: node.log_in("admin")?,
            node,
            case: Value::Null,
            user: user_name(number),
            topic: case["topic"].as_str().unwrap_or("$R.t").replace("$R", &prefix),
            prefix,
            // No topic has the cluster's id.
            variables: json!({"topicId": CLUSTER_ID}),
            templates: std::fs::read_to_string(data("requests.txt"))?,
        };
        cx.case = cx.fill(&case.to_string()).parse()?;
        if let Some(acls) = cx.case["acls"].as_array() {
            cx.admin.grant(&cx.user, &acls.iter().map(text).collect::<Vec<_>>())?;
        }
        if let Some(quotas) = cx.case.get("quotas") {
            cx.admin.set_quotas(quotas)?;
        }
        Ok(cx)
    }

    /// Replaces `$U`, `$R` and `$T`.
    pub(super) fn fill(&self, template: &str) -> String {
        template.replace("$U", &self.user).replace("$R", &self.prefix).replace("$T", &self.topic)
    }

    /// Writes the case's user as `U` and its prefix as `R`.
    pub(super) fn anonymize(&self, outcome: &Value) -> Result<Value> {
        Ok(outcome.to_string().replace(&self.user, "U").replace(&self.prefix, "R").parse()?)
    }

    pub(super) fn addr(&self) -> Result<SocketAddr> {
        self.node.server.listener(self.case["listener"].as_str().unwrap_or("TEST"))
    }

    /// A connection to the case's listener, with the client id `$R`.
    pub(super) fn connect(&self) -> Result<Connection> {
        let mut connection = Connection::open(self.addr()?)?;
        connection.client_id.clone_from(&self.prefix);
        Ok(connection)
    }

    /// As [`Self::connect`], as the case's user.
    pub(super) fn log_in(&self) -> Result<Connection> {
        if self.case["listener"] == "PLAINTEXT" {
            return self.connect();
        }
        self.connect()?.logged_in(&login("PLAIN", self.case["user"].as_str().unwrap_or(&self.user)))
    }

    /// Completes an OAUTHBEARER login with its token.
    pub(super) fn signed(&self, login: &Value) -> Result<Value> {
        if login["mechanism"] != "OAUTHBEARER" {
            return Ok(login.clone());
        }
        Ok(merge(json!({"password": jwt::sign(self.suite.fixtures.dir(), login)?}), login))
    }

    pub(super) fn request(&self, name: &str) -> Result<Request> {
        let line = self.templates.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let [version, preparation, body] = line.unwrap_or_default().split('|').collect::<Vec<_>>()[..] else {
            bail!("requests.txt has no request {name}");
        };
        let producer_id = int(&self.variables["producerId"]);
        let transactional =
            Batch { attributes: TRANSACTIONAL, producer_id, producer_epoch: 0, base_sequence: 0, ..batch(1)? };
        let mut body = self.fill(body).replace("$batch", &wire::base64(&batch(1)?.build()));
        body = body.replace("$transactionalBatch", &wire::base64(&transactional.build()));
        for (variable, value) in fields(&self.variables) {
            body = body.replace(&format!("\"${variable}\""), &value.to_string());
        }
        Ok(Request {
            api: name.split('/').next().unwrap_or(name).to_owned(),
            version: version.trim().parse()?,
            preparation: preparation.to_owned(),
            body: body.parse().context(body)?,
        })
    }

    /// Sends a request as the super user, again while its coordinator is not ready.
    pub(super) fn as_admin(&mut self, name: &str) -> Result<Value> {
        let request = self.request(name)?;
        poll(name, || request.send(&mut self.admin), |response| !error(response).contains("COORDINATOR"))
    }

    /// Sends a request that must succeed as the super user, and keeps the fields of the response as variables.
    pub(super) fn prepare(&mut self, name: &str) -> Result<()> {
        let response = self.as_admin(name)?;
        ensure!(error(&response) == "NONE", "{name}: {response}");
        self.variables = merge(self.variables.take(), &response);
        Ok(())
    }

    /// Creates the topic `shared` and loads the coordinators, unless an earlier case has.
    pub(super) fn prepare_node(&mut self) -> Result<()> {
        if self.ensure_topic("shared")? {
            let requests =
                ["FindCoordinator/group", "FindCoordinator/transaction", "OffsetFetch/all", "DescribeTransactions"];
            for name in requests.into_iter().chain(["InitProducerId"]) {
                self.as_admin(name)?;
            }
        }
        Ok(())
    }

    /// Creates the case's topic, unless it is meant to be absent.
    pub(super) fn prepare_topic(&mut self) -> Result<()> {
        if !self.topic.ends_with(".absent") {
            self.ensure_topic(&self.topic.clone())?;
            self.variables["topicId"] = self.as_admin("Metadata")?["topics"][0]["topicId"].take();
        }
        Ok(())
    }

    /// Creates a topic with one record, and returns whether it is new.
    fn ensure_topic(&mut self, name: &str) -> Result<bool> {
        if error(&self.admin.create_topic(name, 1)?) == "TOPIC_ALREADY_EXISTS" {
            return Ok(false);
        }
        let response = self.admin.produce(name, 0, 1)?;
        ensure!(error(&response) == "NONE", "writing to {name}: {response}");
        Ok(true)
    }

    pub(super) fn restart(&mut self) -> Result<()> {
        self.node.server.stop()?;
        self.node.server.start()?;
        self.admin = self.node.log_in("admin")?;
        Ok(())
    }

    /// Removes all quotas, because those of a default entity would affect later cases.
    pub(super) fn remove_quotas(&mut self) -> Result<()> {
        let described = self.admin.call_ok("DescribeClientQuotas", 1, &json!({}))?;
        let removal = |entry: &Value| {
            let ops = items(&entry["values"]).iter().map(|quota| json!({"key": quota["key"], "remove": true}));
            json!({"entity": entry["entity"], "ops": ops.collect::<Value>()})
        };
        let entries: Value = items(&described["entries"]).iter().map(removal).collect();
        self.admin.call_ok("AlterClientQuotas", 1, &json!({"entries": entries})).map(drop)
    }
}

/// Joins a group with this heartbeat, and returns the member's first assigned topics.
pub(super) fn assignment(mut heartbeat: Request, member: &mut Connection) -> Result<Value> {
    let send = || {
        let mut response = heartbeat.send(member)?;
        heartbeat.body["memberEpoch"] = response["memberEpoch"].clone();
        Ok(response["assignment"]["topicPartitions"].take())
    };
    poll("an assignment", send, |topics| !items(topics).is_empty())
}
