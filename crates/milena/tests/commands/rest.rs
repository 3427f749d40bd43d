//! Records over HTTP.

mod senders;

use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use milena_security::{ClientSecurity, Protocol};
use milena_testkit::cluster::Cluster;
use milena_testkit::ports;

use super::audit::Log;
use super::monitoring::{await_metrics, monitored};
use super::nodes::{Process, await_output, port_range};
use super::*;

const JSON: &str = "content-type: application/vnd.kafka.json.v2+json\r\n";
const TEXT: &str = "content-type: application/vnd.kafka.text.v2+json\r\n";
const AVRO: &str = "content-type: application/vnd.kafka.avro.v2+json\r\n";

/// The address of a listener, and the headers of each request.
struct Rest(String, String);

#[derive(Debug)]
struct Reply {
    status: u16,
    head: String,
    body: Value,
}

impl Rest {
    fn free() -> Self {
        Self(format!("127.0.0.1:{}", ports::free()), String::new())
    }

    fn on(&self, options: Options) -> Options {
        options.set("milena.rest.listener", &self.0)
    }

    fn as_user(&self, credentials: &str) -> Self {
        Self(self.0.clone(), format!("authorization: Basic {}\r\n", BASE64.encode(credentials)))
    }

    fn await_ready(&self) {
        wait_until("the REST proxy", || self.exchange("GET /brokers", "\r\n").is_ok_and(|it| it.status != 503));
    }

    /// `rest` is the further headers and the body.
    fn exchange(&self, line: &str, rest: &str) -> anyhow::Result<Reply> {
        self.exchange_over(TcpStream::connect(&self.0)?, line, rest)
    }

    fn exchange_over(&self, mut stream: impl Read + Write, line: &str, rest: &str) -> anyhow::Result<Reply> {
        let host = if rest.contains("host: ") { "" } else { "host: localhost\r\n" };
        stream.write_all(format!("{line} HTTP/1.1\r\nconnection: close\r\n{host}{}{rest}", self.1).as_bytes())?;
        Reply::read(stream)
    }

    fn try_post(&self, path: &str, headers: &str, body: &str) -> anyhow::Result<Reply> {
        self.exchange(&format!("POST {path}"), &format!("{headers}content-length: {}\r\n\r\n{body}", body.len()))
    }

    fn post(&self, path: &str, headers: &str, body: &str) -> Reply {
        self.try_post(path, headers, body).unwrap()
    }

    fn get(&self, path: &str) -> Reply {
        self.exchange(&format!("GET {path}"), "\r\n").unwrap()
    }
}

impl Reply {
    fn read(stream: impl Read) -> anyhow::Result<Self> {
        let text = std::io::read_to_string(stream)?;
        let (head, body) =
            text.trim_start_matches("HTTP/1.1 100 Continue\r\n\r\n").split_once("\r\n\r\n").context("a head")?;
        Ok(Self { status: head[9..12].parse()?, head: head.to_owned(), body: serde_json::from_str(body)? })
    }

    #[track_caller]
    fn assert_error(&self, code: u32, text: &str) {
        assert_eq!(self.body["error_code"], code, "{self:?}");
        assert!(code.to_string().starts_with(&self.status.to_string()), "{self:?}");
        assert!(self.body["message"].as_str().unwrap().contains(text), "{self:?}");
    }

    /// One field of each entry of `offsets`, or of each record of a read.
    fn column(&self, name: &str) -> Value {
        let list = self.body.as_array().or(self.body["offsets"].as_array());
        list.unwrap_or_else(|| panic!("{self:?}")).iter().map(|entry| entry[name].clone()).collect()
    }
}

fn milena() -> Options {
    Options::new(Kind::Milena(binary().into()))
}

fn start(options: Options) -> (Server, Rest) {
    let rest = Rest::free();
    let server = rest.on(options).start().unwrap();
    rest.await_ready();
    (server, rest)
}

#[test]
fn records_arrive_as_they_were_meant_and_can_be_read_back() {
    let rest = Rest::free();
    let (server, metrics) = monitored(&[("milena.rest.listener", &rest.0)]);
    rest.await_ready();
    run(&server, "topic create t -p 2");

    let records = r#"{"records":[{"key":"a","value":{ "n": 1.50 }},{"partition":0},{"value":null,"timestamp":7}]}"#;
    let reply = rest.post("/topics/t/partitions/1", JSON, &format!("\u{feff}{records}"));
    assert_eq!(
        (reply.status, reply.column("partition"), reply.column("offset")),
        (200, json!([1, 0, 1]), json!([0, 0, 1]))
    );
    let binary = r#"{"records":[{"key":"aw==","value":"dg==","partition":1,"headers":[{"key":"h","value":"eA=="}]}]}"#;
    rest.post("/topics/t", "content-type: application/vnd.kafka.v1+json\r\n", binary);
    let chunked = format!(
        "{TEXT}expect: 100-continue\r\ntransfer-encoding: chunked\r\n\r\nc\r\n{{\"records\":[\r\n10\r\n{{\"value\":\"é\"}}]}}\r\n0\r\n\r\n"
    );
    assert_eq!(rest.exchange("POST /topics/t/partitions/1", &chunked).unwrap().status, 200);

    let read = rest.get("/topics/t/partitions/1/records?format=text");
    assert_eq!(read.column("key"), json!(["\"a\"", null, "k", null]));
    assert_eq!(read.column("value"), json!([r#"{"n":1.50}"#, null, "v", "é"]));
    assert_eq!(
        (&read.body[1]["timestamp"], &read.body[2]["headers"]),
        (&json!(7), &json!([{ "key": "h", "value": "eA==" }]))
    );
    assert_eq!(rest.get("/topics/t/partitions/1/records?offset=2&max_bytes=1").column("value"), json!(["dg=="]));
    let json = rest.get("/topics/t/partitions/1/records?format=json");
    assert!(json.body[0]["value"]["n"] == 1.5 && json.head.contains("milena-next-offset: 2"), "{json:?}");
    rest.get("/topics/t/partitions/1/records?format=json&offset=2").assert_error(406, "offset 2");
    rest.get("/topics/t/partitions/1/records?offset=9").assert_error(400, "0 to 4");
    rest.get("/topics/t/partitions/1/records?ofset=9").assert_error(400, "not ofset");

    // The topic is created.
    let raw = rest.post("/topics/hooks/raw?key=a%20b&header=X-Event&header=absent", "x-event: push\r\n", "a=1&b= 2");
    assert_eq!(raw.column("offset"), json!([0]));
    assert_eq!(run(&server, "consume hooks --from beginning -e -f %k|%h|%s"), "a b|X-Event=push|a=1&b= 2");

    assert_eq!(
        (rest.get("/topics").body, rest.get("/brokers").body),
        (json!(["hooks", "t"]), json!({ "brokers": [1] }))
    );
    let partition =
        json!({ "partition": 0, "leader": 1, "replicas": [{ "broker": 1, "leader": true, "in_sync": true }] });
    assert_eq!(rest.get("/topics/hooks").body, json!({ "name": "hooks", "configs": {}, "partitions": [partition] }));
    assert_eq!(rest.get("/topics/t/partitions/0").body, partition);
    await_metrics(&metrics, &[("milena_rest_records_total outcome=written", 6), ("milena_rest_buffer_bytes", 0)]);
}

#[test]
fn a_read_has_only_committed_records_and_waits_for_new_ones() {
    let (server, rest) = start(milena());
    run(&server, "topic create t");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = milena_client::Client::builder().bootstrap_servers(&server.addr().to_string()).build().unwrap();
        let producer = client.producer().transactional_id("x").build().unwrap();
        for value in ["aborted", "committed", "open"] {
            let transaction = producer.begin().await.unwrap();
            transaction.send(&milena_client::Record::to("t").value(value)).await.unwrap().await.unwrap();
            match value {
                "aborted" => transaction.abort().await.unwrap(),
                "committed" => transaction.commit().await.unwrap(),
                _ => std::mem::forget(transaction),
            }
        }
    });
    let read = rest.get("/topics/t/partitions/0/records?format=text&timeout=25000");
    assert!(read.column("value") == json!(["committed"]) && read.head.contains("milena-next-offset: 4"), "{read:?}");
    assert_eq!(rest.get("/topics/t/partitions/0/records?offset=4").body, json!([]));

    run(&server, "topic create quiet");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| rest.get("/topics/quiet/partitions/0/records?format=text&timeout=25000"));
        rest.post("/topics/quiet/raw", "", "news");
        assert_eq!(waiting.join().unwrap().column("value"), json!(["news"]));
    });
}

#[test]
fn a_batch_above_the_usual_size_is_read_with_more_memory() {
    let (_server, rest) = start(milena().set("message.max.bytes", "3000000"));
    let value = "x".repeat(2_500_000);
    assert_eq!(rest.post("/topics/t/raw", "", &value).status, 200);

    assert!(rest.get("/topics/t/partitions/0/records?format=text").column("value") == json!([value]));
}

#[test]
fn a_wrong_request_gets_its_code_and_writes_nothing() {
    let (server, rest) = start(milena().set("auto.create.topics.enable", "false"));
    run(&server, "topic create t");
    let one = r#"{"records":[{"value":"a"}]}"#;
    for (path, headers, body, code, text) in [
        ("/topics/t", "content-type: application/json\r\n", one, 415, "/topics/t/raw"),
        ("/topics/t/raw", "content-encoding: br\r\n", one, 415, "uncompressed"),
        ("/topics/t/raw", "content-encoding: gzip\r\n", one, 400, "does not fit"),
        ("/topics/t/lines?key=a", "", one, 400, "key_field"),
        ("/topics/t", JSON, "{", 400, "not JSON"),
        ("/topics/t", TEXT, r#"{"records":[{"value":"a"},{"value":1}]}"#, 422, "records[1]"),
        ("/topics/t", JSON, r#"{"records":[{},{"partition":1}]}"#, 40402, "no partition 1"),
        ("/topics/t", AVRO, one, 42205, "no schema registry"),
        ("/topics/absent", JSON, one, 40401, "absent"),
        ("/topics/a%20b/raw", "", one, 40401, "does not exist"),
        ("/topics/t/raw?header=Cookie", "cookie: a\r\n", one, 422, "never stored"),
        ("/topics/t/raw", "origin: http://other.test\r\n", one, 403, "another web site"),
        ("/topics/t/raw", "host: other.test\r\n", one, 403, "milena.console.allowed.hosts"),
        ("/consumers/g", JSON, one, 404, "no consumer instances"),
        ("/v3/clusters", JSON, one, 404, "not v3"),
        ("/topics", JSON, one, 405, "GET"),
    ] {
        rest.post(path, headers, body).assert_error(code, text);
    }
    rest.exchange("POST /topics/t/raw", "content-length: 4194305\r\n\r\n").unwrap().assert_error(413, "4194304");
    rest.post("/topics/t/raw", "", &"x".repeat(2 << 20)).assert_error(422, "MESSAGE_TOO_LARGE");
    assert_eq!(end_offset(&server), 0);

    run(&server, "topic create large -c max.message.bytes=5MiB");
    assert_eq!(rest.post("/topics/large/raw", "", &"x".repeat(4 << 20)).status, 200);
}

#[test]
fn an_invalid_record_fails_no_other() {
    let (server, rest) = start(milena());
    run(&server, "topic create t -c cleanup.policy=compact");
    // A batch that a starting leader has refused would be in doubt.
    await_output(&server, "offsets t", 0, " 0");
    let reply = rest.post("/topics/t", TEXT, r#"{"records":[{"key":"a"},{"value":"no key"},{"key":"b"}]}"#);
    reply.assert_error(422, "1 of 3 records");
    assert_eq!((reply.column("offset"), reply.column("error_code")), (json!([0, null, 1]), json!([null, 50002, null])));
}

#[test]
fn records_are_encoded_with_their_schema() {
    let registry = format!("127.0.0.1:{}", ports::free());
    let (server, rest) = start(milena().set("milena.registry.listener", &registry));
    milena_testkit::registry::await_ready(&registry).unwrap();
    run(&server, "topic create t");
    let schema = json!({ "type": "record", "name": "R", "fields": [{ "name": "n", "type": "int" }] }).to_string();
    let post = |mut body: Value, records: Value| {
        body["records"] = records;
        rest.post("/topics/t", AVRO, &body.to_string())
    };

    let id = post(json!({ "value_schema": schema }), json!([{ "value": { "n": 1 } }])).body["value_schema_id"].clone();
    let by_id = json!({ "value_schema_id": id });
    assert_eq!(post(by_id.clone(), json!([{ "value": { "n": 2 } }, {}])).status, 200);
    post(by_id.clone(), json!([{ "value": { "n": 3 } }, { "value": { "n": "x" } }]))
        .assert_error(422, "records[1].value");
    post(by_id.clone(), json!([{ "key": 1 }])).assert_error(42201, "key_schema");
    post(json!({}), json!([{ "value": 1 }])).assert_error(42202, "value_schema");
    post(json!({ "value_schema": "{" }), json!([{ "value": 1 }])).assert_error(42205, "");
    post(json!({ "value_schema_id": 99 }), json!([{ "value": 1 }])).assert_error(42205, "");
    let body = json!({ "value_schema_id": id, "records": [{}] }).to_string();
    rest.post("/topics/t", &AVRO.replace("avro", "protobuf"), &body).assert_error(42205, "is Avro");

    let encoded = |n: u8| BASE64.encode([0, 0, 0, 0, id.as_u64().unwrap() as u8, 2 * n]);
    assert_eq!(rest.get("/topics/t/partitions/0/records").column("value"), json!([encoded(1), encoded(2), null]));

    // This value fits no schema, so its request only reads.
    run(&server, &format!("schema delete t-value --permanent --execute --schema-registry http://{registry}"));
    wait_until("the deletion", || post(by_id.clone(), json!([{ "value": "unfit" }])).body["error_code"] == 42205);
}

#[test]
fn a_caller_has_the_rights_of_its_credentials_and_is_audited() {
    let module = |name| format!("org.apache.kafka.common.security.{name}LoginModule required");
    let log = Log::new();
    let options = log
        .of(milena())
        .set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT")
        .listener_on("USERS", ports::free())
        .set("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256")
        .set("listener.name.users.plain.sasl.jaas.config", &format!("{} user_alice=secret;", module("plain.Plain")))
        .set("listener.name.users.scram-sha-256.sasl.jaas.config", &format!("{};", module("scram.Scram")))
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("super.users", "User:ANONYMOUS");
    let (mut server, rest) = start(options);
    run(&server, "topic create t private");
    run(&server, "acl add User:alice describe --topic t");
    await_output(&server, "acl list", 0, "User:alice");

    let unknown = rest.post("/topics/t/raw", "", "a");
    unknown.assert_error(40101, "Basic or Bearer");
    assert!(unknown.head.contains("www-authenticate: Basic"));
    rest.as_user("alice:wrong").get("/topics").assert_error(40101, "not accepted");
    rest.post("/topics/t/raw", "authorization: Bearer secret\r\n", "a").assert_error(40101, "another kind");

    // SCRAM fails before PLAIN succeeds. Without any Write, she gets no producer id either.
    let alice = rest.as_user("alice:secret");
    assert_eq!(alice.get("/topics").body, json!(["t"]));
    alice.post("/topics/private/raw", "", "a").assert_error(40301, "private");
    alice.post("/topics/t/raw", "", "a").assert_error(40301, "AUTHORIZATION_FAILED");
    alice.get("/topics/t/partitions/0/records").assert_error(40301, "lacks Read");
    run(&server, "acl add User:alice write --topic t");
    await_output(&server, "acl list -o json", 0, "rite");
    assert_eq!(alice.post("/topics/t/raw", "", "a").column("offset"), json!([0]));

    server.stop().unwrap();
    log.assert(|line| line["action"] == "login", "via resource outcome", "rest alice failure\nrest  failure");
    log.assert(|line| line["resource"] == "private" && line["outcome"] == "denied", "principal", "User:alice");
}

#[test]
fn a_key_goes_to_its_partition_after_the_topic_has_grown() {
    let (server, rest) = start(milena());
    run(&server, "topic create t");
    assert_eq!(rest.post("/topics/t/raw?key=a", "", "").column("partition"), json!([0]));

    run(&server, "topic alter t -p 7");
    wait_until("the new partitions", || rest.get("/topics/t/partitions/6").status == 200);
    let partition = milena_client::partition_of_key(b"a", 7);
    assert!(partition != 0 && rest.post("/topics/t/raw?key=a", "", "").column("partition") == json!([partition]));
}

#[test]
fn a_request_follows_a_topic_that_is_deleted_or_created_again() {
    let (server, rest) = start(milena().set("auto.create.topics.enable", "false"));
    let records = json!({ "records": Vec::from_iter((0..8).map(|key| json!({ "key": key }))) }).to_string();
    let delete = || {
        assert_eq!(rest.post("/topics/t", JSON, &records).status, 200);
        assert_eq!(rest.get("/topics/t/partitions/0/records").status, 200);
        run(&server, "topic delete t");
        wait_until("the deletion", || rest.get("/topics").body == json!([]));
    };

    run(&server, "topic create t -p 4");
    delete();
    run(&server, "topic create t");
    let reply = rest.post("/topics/t", JSON, &records);
    assert_eq!((reply.status, reply.column("offset")), (200, Value::from_iter(0..8)));

    delete();
    run(&server, "topic create t -p 2");
    assert_eq!(rest.post("/topics/t/partitions/1", JSON, &records).status, 200);

    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| rest.get("/topics/t/partitions/1/records?offset=8&timeout=25000"));
        run(&server, "topic delete t");
        waiting.join().unwrap().assert_error(40401, "does not exist");
    });
    wait_until("the deletion", || rest.get("/topics").body == json!([]));
    rest.post("/topics/t", JSON, &records).assert_error(40401, "does not exist");
}

#[test]
fn a_secured_node_takes_a_body_with_a_password_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (port, rest) = (port_range(3), ports::free());
    let listener = format!("--override milena.rest.listener=https://localhost:{rest}");
    let node = Process::spawn(dir.path(), &format!("--secure --listen localhost:{port} {listener}")).ready();
    let files = dir.path().join("milena-secure");
    let settings = std::fs::read_to_string(files.join("admin.properties")).unwrap();
    let password = settings.split("password=\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap();
    let authority = files.join("ca.crt").display().to_string();
    let trust = [("ssl.truststore.type", "PEM"), ("ssl.truststore.location", &authority)];
    let tls =
        ClientSecurity::new(Protocol { tls: true, sasl: false }, &trust.into_iter().collect()).unwrap().tls.unwrap();

    let admin = Rest(format!("127.0.0.1:{rest}"), String::new()).as_user(&format!("admin:{password}"));
    let connection = rustls::ClientConnection::new(tls, "localhost".try_into().unwrap()).unwrap();
    let stream = rustls::StreamOwned::new(connection, TcpStream::connect(&admin.0).unwrap());
    let reply = admin.exchange_over(stream, "POST /topics/t/raw", "content-length: 2\r\n\r\nhi").unwrap();
    assert_eq!(reply.column("offset"), json!([0]));
    node.stop();
}

#[test]
fn a_cluster_that_takes_only_certificates_has_no_proxy() {
    let dir = tempfile::tempdir().unwrap();
    let listen = format!("--secure --rest --listen localhost:{}", port_range(3));
    Process::spawn(
        dir.path(),
        &format!("{listen} --override listener.security.protocol.map=CLIENT:SSL,CONTROLLER:SSL,BROKER:SSL"),
    )
    .exits(1, "requires client certificates");
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn each_record_of_a_200_is_at_its_offset_although_nodes_die() {
    let listeners = [(); 3].map(|()| Rest::free());
    let mut cluster = Cluster::start(milena(), listeners.iter().map(|rest| rest.on(milena())).collect()).unwrap();
    listeners.iter().for_each(Rest::await_ready);
    run(cluster.node(1), "topic create t -p 3 -r 3 -c min.insync.replicas=2");

    // Each sender uses all nodes in turn.
    let (confirmed, is_over) = (AtomicUsize::new(0), std::sync::atomic::AtomicBool::new(false));
    let send = |sender: usize| {
        let mut written = Vec::new();
        for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            let value = format!("{sender}-{number}");
            let reply = listeners[number % 3].try_post(&format!("/topics/t/raw?key={value}"), "", &value);
            let Ok(reply) = reply else { continue };
            assert!([200, 503].contains(&reply.status), "{reply:?}");
            written.extend((reply.status == 200).then(|| (value, reply.body["offsets"][0].clone())));
            confirmed.fetch_add(usize::from(reply.status == 200), Ordering::Relaxed);
        }
        written
    };
    let await_progress = || {
        let before = confirmed.load(Ordering::Relaxed);
        wait_until("further records", || confirmed.load(Ordering::Relaxed) > before + 200);
    };
    let written = std::thread::scope(|scope| {
        let senders = [0, 1, 2, 3].map(|sender| scope.spawn(move || send(sender)));
        for (id, is_orderly) in [(1, false), (2, true), (3, false)] {
            await_progress();
            let node = cluster.node_mut(id);
            if is_orderly { node.stop() } else { node.kill() }.unwrap();
            await_progress();
            node.start().unwrap();
            await_output(node, "cluster health", 0, "healthy");
        }
        is_over.store(true, Ordering::Relaxed);
        Vec::from_iter(senders.into_iter().flat_map(|sender| sender.join().unwrap()))
    });

    let log = run(cluster.node(1), r"consume t --from beginning -e -f %s,%p,%o\n");
    let places = std::collections::BTreeMap::from_iter(log.lines().filter_map(|line| line.split_once(',')));
    assert_eq!(places.len(), log.lines().count(), "a record is written twice");
    for (value, entry) in written {
        let place = places.get(&*value).unwrap_or_else(|| panic!("{value} is lost"));
        assert!(
            entry["offset"] == -1 || *place == format!("{},{}", entry["partition"], entry["offset"]),
            "{value}: {entry}"
        );
    }
}
