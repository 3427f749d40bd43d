//! Kafka and Milena voters with secured controller and inter-broker listeners and the authorizer. Each implementation
//! forwards security changes to a controller of the other. Then every node's directory goes to the other one.

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::requests::Fetch;
use milena_testkit::wait::wait_for;
use milena_testkit::{ports, ready};
use serde_json::{Value, json};

use super::Implementation::{Kafka, Milena};
use super::{Implementations, Layout, logs, quorum};
use crate::security::connection::Connection;
use crate::security::fixtures::Fixtures;
use crate::security::responses::{error, int};
use crate::security::sasl::{SCRAM_512, login, token_login};

/// Sections of `settings.txt`. One of the two listeners between nodes has mutual TLS, and the other SASL_SSL.
pub const VARIANTS: [&str; 2] = ["mtls-quorum", "sasl-quorum"];

const NODES: [i32; 3] = [1, 2, 3];
/// Node N leads partition N - 1 of this topic.
const TOPIC: &str = "secured";

/// A SCRAM user who may write to [`TOPIC`] under a quota.
struct Account {
    name: String,
    token: Value,
}

struct Scenario {
    cluster: Cluster,
    fixtures: Fixtures,
    accounts: Vec<Account>,
}

/// Runs one of [`VARIANTS`].
pub fn run(kinds: &Implementations, variant: &str) -> Result<()> {
    let fixtures = Fixtures::create()?;
    let ports = NODES.map(|_| ports::free());
    let port = |id| ports[id as usize - 1];
    let voters = NODES.map(|id| format!("{id}@127.0.0.1:{}", port(id))).join(",");
    let layout = Layout { quorum: Quorum::Static, controllers: &[], brokers: &[Kafka, Milena, Milena] };
    let cluster = layout.start(kinds, |id, options| {
        let options = options.listener("CLIENT").listener("BROKER").listener_on("QUORUM", port(id));
        let options = options.format_option("--add-scram", "SCRAM-SHA-512=[name=node,password=node-pw]");
        let sections = format!("authorizer pem required-pem cluster {variant}");
        fixtures.configure(options.set("controller.quorum.voters", &voters), &sections, &[])
    })?;
    let mut scenario = Scenario { cluster, fixtures, accounts: Vec::new() };
    scenario.run(kinds).with_context(|| scenario.cluster.keep())
}

impl Scenario {
    fn run(&mut self, kinds: &Implementations) -> Result<()> {
        self.admit_observer()?;
        self.cluster.create_topic(TOPIC, &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], &[("min.insync.replicas", "3")])?;
        self.add_account(1, 2)?;
        // The handover then includes snapshots with an account.
        quorum::force_snapshot(&self.cluster)?;
        self.add_account(2, 1)?;
        self.check().context("before the handover")?;

        self.cluster.node_mut(1).stop()?;
        self.cluster.node_mut(3).stop()?;
        // The last node has no quorum for a controlled shutdown.
        self.cluster.node_mut(2).kill()?;
        for (node, implementation) in self.cluster.nodes_mut().zip([Milena, Kafka, Kafka]) {
            node.set_kind(kinds.kind(implementation));
            node.launch()?;
        }
        self.cluster.nodes_mut().try_for_each(|node| node.wait_until_ready())?;
        self.check().context("after the handover")
    }

    /// Lets the test use the plaintext listeners. Without ClusterAction, they are of no use to a node.
    fn admit_observer(&self) -> Result<()> {
        let node = json!({"mechanism": SCRAM_512, "user": "node", "password": "node-pw"});
        let rules = [
            "+All Topic *",
            "+All TransactionalId *",
            "+All Cluster kafka-cluster",
            "-ClusterAction Cluster kafka-cluster",
        ];
        wait_for("the node's login", || self.connect(1)?.logged_in(&node))?.grant("ANONYMOUS", &rules)?;
        wait_for("the test's ACLs", || {
            NODES.iter().try_for_each(|id| self.admin(*id)?.call_ok("DescribeClientQuotas", 1, &json!({})).map(drop))
        })
    }

    fn admin(&self, node: i32) -> Result<Connection> {
        Connection::open(self.cluster.node(node).addr())
    }

    fn connect(&self, node: i32) -> Result<Connection> {
        Connection::tls(&self.fixtures, self.cluster.node(node).listener("CLIENT")?, "")
    }

    /// Creates an account with requests that `broker` forwards to `controller`.
    fn add_account(&mut self, controller: i32, broker: i32) -> Result<()> {
        quorum::elect(&mut self.cluster, controller)?;
        let name = format!("user-{controller}");
        let user = login(SCRAM_512, &name);
        let mut admin = self.admin(broker)?;
        admin.add_scram_user(&user)?;
        admin.grant(&name, &[format!("+Write Topic {TOPIC}"), format!("+All Topic {name}..")])?;
        admin.grant(&name, &[format!("-All Topic {name}-denied")])?;
        admin.set_quotas(&json!({format!("user={name}"): {"producer_byte_rate": 100}}))?;
        let body = json!({"ownerPrincipalType": null, "ownerPrincipalName": null, "maxLifetimeMs": -1});
        let token = wait_for("the new user", || self.connect(broker)?.logged_in(&user))?.call_ok(
            "CreateDelegationToken",
            3,
            &body,
        )?;
        let account = Account { name, token };
        self.check_forwarding(&account, broker)?;
        self.accounts.push(account);
        Ok(())
    }

    fn check(&self) -> Result<()> {
        for (account, node) in self.accounts.iter().flat_map(|account| NODES.map(|node| (account, node))) {
            self.cluster.wait_for_preferred_leaders(TOPIC)?;
            ready::leader(&mut self.cluster.node(node).client()?, TOPIC, [node - 1])?;
            let checked = self.check_forwarding(account, node).and_then(|()| self.check_logins(account, node));
            checked.with_context(|| format!("{} on node {node}", account.name))?;
        }
        // These ids belong to the three partitions of the transaction log.
        ["a", "b", "c"].into_iter().try_for_each(|id| self.commit_transaction(id))?;
        logs::expect_identical(&self.cluster, TOPIC, 0)?;
        quorum::expect_identical_logs(&self.cluster)
    }

    /// The password and the token each permit a write to all replicas, which is throttled, and no read.
    fn check_logins(&self, account: &Account, node: i32) -> Result<()> {
        for login in [login(SCRAM_512, &account.name), token_login(SCRAM_512, &account.token)] {
            let mut user = self.connect(node)?.logged_in(&login)?;
            let response = user.call("Fetch", 12, &Fetch::new(TOPIC, node - 1, 0).body())?;
            ensure!(error(&response) == "TOPIC_AUTHORIZATION_FAILED", "{response}");
            let response = user.produce(TOPIC, node - 1, 5000)?;
            ensure!(error(&response) == "NONE" && int(&response["throttleTimeMs"]) > 0, "{response}");
        }
        Ok(())
    }

    /// The controller decides by the client's principal, and not by that of the forwarding broker.
    fn check_forwarding(&self, account: &Account, node: i32) -> Result<()> {
        // The token is the last record of an account.
        wait_for("the token", || self.connect(node)?.logged_in(&token_login(SCRAM_512, &account.token)))?;
        let mut user = self.connect(node)?.logged_in(&login(SCRAM_512, &account.name))?;
        for (suffix, expected) in [("allowed", "NONE"), ("denied", "TOPIC_AUTHORIZATION_FAILED")] {
            let topic =
                json!({"name": format!("{}-{suffix}", account.name), "numPartitions": 1, "replicationFactor": 1});
            let response = user.call("CreateTopics", 7, &json!({"topics": [topic], "validateOnly": true}))?;
            ensure!(error(&response) == expected, "{response}");
        }
        user.call_ok("RenewDelegationToken", 2, &json!({"hmac": account.token["hmac"], "renewPeriodMs": -1})).map(drop)
    }

    /// Commits a transaction on all partitions, so that its coordinator sends markers to the other brokers.
    fn commit_transaction(&self, id: &str) -> Result<()> {
        let find = json!({"keyType": 1, "key": id});
        let found = wait_for("the coordinator", || self.admin(1)?.call_ok("FindCoordinator", 3, &find))?;
        let coordinator = int(&found["nodeId"]) as i32;
        let call = |api, version, body: Value| self.admin(coordinator)?.call_ok(api, version, &body);
        let init = json!({"transactionalId": id, "transactionTimeoutMs": 600_000});
        let producer = ready::producer(&mut self.cluster.node(coordinator).client()?, 4, &init)?;
        let (producer, epoch) = (&producer["producerId"], &producer["producerEpoch"]);
        let add = json!({
            "v3AndBelowTransactionalId": id, "v3AndBelowProducerId": producer, "v3AndBelowProducerEpoch": epoch,
            "v3AndBelowTopics": [{"name": TOPIC, "partitions": [0, 1, 2]}],
        });
        call("AddPartitionsToTxn", 3, add)?;
        let end = json!({"transactionalId": id, "producerId": producer, "producerEpoch": epoch, "committed": true});
        call("EndTxn", 4, end)?;
        wait_for("a transaction's markers", || {
            let response = call("DescribeTransactions", 0, json!({"transactionalIds": [id]}))?;
            ensure!(response["transactionStates"][0]["transactionState"] == "CompleteCommit", "{response}");
            Ok(())
        })
    }
}
