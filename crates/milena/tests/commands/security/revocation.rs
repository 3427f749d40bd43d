//! The connections and delegation tokens of a deleted user.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use milena_security::sasl::ClientExchange;
use milena_security::{ClientSecurity, Protocol};
use milena_testkit::client::Event;
use milena_testkit::requests::{Fetch, create_topic};

use super::*;
use crate::nodes::run_json;

const SHA_256: &str = "SCRAM-SHA-256";
const SHA_512: &str = "SCRAM-SHA-512";
pub(super) const ALICE: &str = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN
    sasl.jaas.config={plain} username=alice password=p-secret;";

/// A controller and a broker, which logs in there as the SCRAM user `admin`. The broker also has the PLAIN user `bob`.
struct Nodes {
    _processes: [Process; 2],
    files: Files,
    broker: Server,
    controller: Server,
}

impl Nodes {
    fn start() -> Self {
        let files = Files::new();
        files.write("jaas", JAAS);
        let [broker, controller] = [0; 2].map(|_| format!("127.0.0.1:{}", ports::free()));
        let shared = format!(
            "{SASL}\ncontroller.quorum.voters=1@{controller}\ndelegation.token.secret.key=k
            listener.security.protocol.map=L:SASL_PLAINTEXT,C:SASL_PLAINTEXT"
        );
        files.format(1, &format!("{shared}\nprocess.roles=controller\nlisteners=C://{controller}"));
        files.format(2, &format!("{shared}\nprocess.roles=broker\nlisteners=L://{broker}"));

        let processes = [files.spawn(1), files.spawn(2)].map(Process::ready);
        Self { _processes: processes, files, broker: at(&broker), controller: at(&controller) }
    }

    /// Sets both credentials of `bob`, and waits until the broker has them.
    fn set_password(&self, password: &str, iterations: u32) {
        let alice = self.files.client("alice", ALICE);
        let file = self.files.write("password", password);
        run(&self.broker, &format!("user set bob --password-file {file} --iterations {iterations} {alice}"));

        let is_new = |row: &&Value| row["user"] == "bob" && row["iterations"] == iterations;
        let users = || run_json(&self.broker, &format!("user list {alice}"));
        wait_until("the password", || users().as_array().unwrap().iter().filter(is_new).count() == 2);
    }

    fn alice(&self) -> RawClient {
        log_in(&self.broker, "PLAIN", "username=alice password=p-secret")
    }

    /// Creates a token for `owner`, and returns the options of its login and its HMAC.
    fn create_token(&self, requester: &mut RawClient, owner: &str) -> (String, Value) {
        let request = json!({"ownerPrincipalType": "User", "ownerPrincipalName": owner, "maxLifetimeMs": -1});
        let token = requester.call("CreateDelegationToken", 3, &request).unwrap();
        assert_eq!(token["errorCode"], 0);

        wait_until("the token", || self.token_ids().contains(&token["tokenId"]));
        (format!("username={} password={} tokenauth=true", token["tokenId"], token["hmac"]), token["hmac"].clone())
    }

    fn token_ids(&self) -> Vec<Value> {
        let described = self.alice().call("DescribeDelegationToken", 3, &json!({"owners": null})).unwrap();
        described["tokens"].as_array().unwrap().iter().map(|token| token["tokenId"].clone()).collect()
    }
}

/// A login whose next message has yet to be sent.
pub(super) struct Attempt {
    client: RawClient,
    exchange: ClientExchange,
    message: Option<Vec<u8>>,
}

impl Attempt {
    /// `options` are those of the JAAS entry.
    pub(super) fn begin(server: &Server, mechanism: &str, options: &str) -> Self {
        let settings =
            [("sasl.mechanism", mechanism.to_owned()), ("sasl.jaas.config", expand("{scram} ") + options + ";")];
        let security = ClientSecurity::new(Protocol { tls: false, sasl: true }, &settings.into_iter().collect());
        let (exchange, message) = security.unwrap().login.unwrap().begin("").unwrap();

        let mut client = server.client().unwrap();
        assert_eq!(client.call("SaslHandshake", 1, &json!({"mechanism": mechanism})).unwrap()["errorCode"], 0);
        Self { client, exchange, message: Some(message) }
    }

    /// Sends the next message, and returns whether it was accepted.
    fn step(&mut self) -> bool {
        let request = json!({"authBytes": STANDARD.encode(self.message.take().unwrap())});
        let response = self.client.call("SaslAuthenticate", 2, &request).unwrap();
        if response["errorCode"] != 0 {
            return false;
        }

        self.message = self.exchange.step(&STANDARD.decode(response["authBytes"].as_str().unwrap()).unwrap()).unwrap();
        true
    }

    /// The connection, unless the login fails.
    pub(super) fn finish(mut self) -> Option<RawClient> {
        while self.message.is_some() {
            if !self.step() {
                return None;
            }
        }
        Some(self.client)
    }
}

fn log_in(server: &Server, mechanism: &str, options: &str) -> RawClient {
    Attempt::begin(server, mechanism, options).finish().expect("the login is accepted")
}

/// Deletes the credentials of these mechanism ids.
fn delete(client: &mut RawClient, user: &str, mechanisms: &[i8]) {
    for mechanism in mechanisms {
        let request = json!({"deletions": [{"name": user, "mechanism": mechanism}]});
        assert_eq!(client.call("AlterUserScramCredentials", 0, &request).unwrap()["results"][0]["errorCode"], 0);
    }
}

#[track_caller]
fn assert_open(client: &mut RawClient) {
    client.call("ApiVersions", 0, &json!({})).unwrap();
}

/// The client sends nothing, and gets no response.
#[track_caller]
fn assert_closes(client: &mut RawClient) {
    assert_eq!(client.next_event(TIMEOUT).unwrap(), Event::Closed);
}

#[test]
fn a_deleted_user_loses_idle_and_waiting_connections_on_every_node_but_not_those_of_other_mechanisms() {
    let nodes = Nodes::start();
    let mut alice = nodes.alice();
    create_topic(&mut alice, "t", 1, &[]).unwrap();
    wait_until("the leader", || Fetch::new("t", 0, 0).call(&mut alice, 12).unwrap()["errorCode"] == 0);
    nodes.set_password("old", 5000);
    let mut plain = log_in(&nodes.broker, "PLAIN", "username=bob password=b-secret");
    let mut first = log_in(&nodes.broker, SHA_256, "username=bob password=old");
    let mut clients =
        [&nodes.broker, &nodes.controller].map(|server| log_in(server, SHA_512, "username=bob password=old"));

    // A credential closes only its own connections, and a new password none.
    delete(&mut alice, "bob", &[1]);
    assert_closes(&mut first);
    nodes.set_password("new", 6000);
    clients.iter_mut().for_each(assert_open);

    let fetch = Fetch::new("t", 0, 0).set("minBytes", 1).set("maxWaitMs", 600_000);
    clients[0].send("Fetch", 12, &fetch.body()).unwrap();
    delete(&mut alice, "bob", &[1, 2]);
    clients.iter_mut().for_each(assert_closes);
    assert_open(&mut plain);
}

#[test]
fn a_user_that_is_created_again_revives_neither_a_connection_nor_a_login_in_progress() {
    let nodes = Nodes::start();
    nodes.set_password("same", 5000);
    let mut alice = nodes.alice();
    let mut open = log_in(&nodes.broker, SHA_512, "username=bob password=same");
    let mut in_progress = Attempt::begin(&nodes.broker, SHA_512, "username=bob password=same");
    assert!(in_progress.step());

    delete(&mut alice, "bob", &[1, 2]);
    nodes.set_password("same", 6000);
    assert!(in_progress.finish().is_none());
    assert_closes(&mut open);
    assert_open(&mut log_in(&nodes.broker, SHA_512, "username=bob password=same"));
}

#[test]
fn a_user_that_deletes_itself_gets_the_response_and_the_nodes_keep_their_connections() {
    let nodes = Nodes::start();
    let [mut admin, mut like_a_node] =
        [&nodes.broker, &nodes.controller].map(|server| log_in(server, SHA_512, "username=admin password=a-secret"));
    // The broker opens the connection that forwards.
    create_topic(&mut nodes.alice(), "before", 1, &[]).unwrap();

    delete(&mut admin, "admin", &[2]);
    assert_closes(&mut admin);
    assert_open(&mut like_a_node);
    create_topic(&mut nodes.alice(), "after", 1, &[]).unwrap();
}

#[test]
fn a_deleted_user_loses_the_tokens_that_it_owns_or_has_requested() {
    let nodes = Nodes::start();
    nodes.set_password("pw", 5000);
    let mut alice = nodes.alice();
    let mut bob = log_in(&nodes.broker, SHA_512, "username=bob password=pw");
    let (spared, _) = nodes.create_token(&mut alice, "alice");
    let spared_ids = nodes.token_ids();
    let revoked = [nodes.create_token(&mut alice, "bob").0, nodes.create_token(&mut bob, "carol").0];
    let mut other = log_in(&nodes.broker, SHA_256, &spared);

    delete(&mut alice, "bob", &[1]);
    let mut clients = revoked.map(|token| log_in(&nodes.broker, SHA_256, &token));
    delete(&mut alice, "bob", &[2]);
    clients.iter_mut().for_each(assert_closes);
    wait_until("the removal", || nodes.token_ids() == spared_ids);
    assert_open(&mut other);
}

#[test]
fn a_token_that_is_expired_by_a_request_loses_its_connections() {
    let nodes = Nodes::start();
    let mut alice = nodes.alice();
    for (period_ms, stays_valid) in [(-1, false), (600_000, true)] {
        let (token, hmac) = nodes.create_token(&mut alice, "alice");
        let mut client = log_in(&nodes.broker, SHA_256, &token);

        let request = json!({"hmac": hmac, "expiryTimePeriodMs": period_ms});
        assert_eq!(alice.call("ExpireDelegationToken", 2, &request).unwrap()["errorCode"], 0);
        assert_closes(&mut client);
        assert_eq!(Attempt::begin(&nodes.broker, SHA_256, &token).finish().is_some(), stays_valid);
    }
}
