//! The HTTP listeners of `milena start`, its metrics, its JSON log and its notifications to systemd.

use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;

use milena_security::{ClientSecurity, Protocol};
use milena_testkit::batch::Batch;
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::scrape::{get, get_over, sum};
use milena_testkit::{ports, wire};
use tempfile::TempDir;

use super::nodes::{Process, assert_output, at, create_t, port_range};
use super::*;

const ANY_PORT: &str = "--override milena.metrics.listener=127.0.0.1:0 --override milena.console.listener=127.0.0.1:0";

/// A server with these settings, and the address of its metrics.
pub(super) fn monitored(settings: &[(&str, &str)]) -> (Server, String) {
    let address = format!("127.0.0.1:{}", ports::free());
    let options = Options::new(Kind::Milena(binary().into())).set("milena.metrics.listener", &address);
    (settings.iter().fold(options, |options, (key, value)| options.set(key, value)).start().unwrap(), address)
}

/// Waits until each selector has its sum, and returns that scrape.
pub(super) fn await_metrics(address: &str, expected: &[(&str, usize)]) -> String {
    wait_for("the metrics", || {
        let metrics = get(address, "/metrics").unwrap().1;
        for &(selector, value) in expected {
            let actual = sum(&metrics, selector);
            ensure!(actual == Some(value as f64), "{selector} is {actual:?}, not {value}");
        }
        Ok(metrics)
    })
    .unwrap()
}

fn produce_request(partition: i32, batch: &[u8]) -> Value {
    Produce::new("t", partition, batch).body()
}

#[test]
fn traffic_requests_and_errors_are_counted_exactly() {
    let (server, address) = monitored(&[("log.retention.ms", "-1")]);
    run(&server, "topic create t -c flush.messages=1");
    assert_output(&server, "topic create t", 1, "exists");
    let batch =
        |base_sequence| Batch { producer_id: 1, producer_epoch: 0, base_sequence, ..Batch::of(3, 1000) }.build();
    // The second connection is on another reactor, and its first batch is a duplicate.
    for numbers in [0..20, 19..40] {
        let mut client = server.client().unwrap();
        let requests =
            numbers.map(|number| produce_request(0, &batch(3 * number))).chain([produce_request(7, &batch(0))]);
        let sent: Vec<_> = requests.map(|request| client.send("Produce", 9, &request).unwrap()).collect();
        sent.into_iter().for_each(|id| drop(client.receive("Produce", 9, id).unwrap()));
    }
    let fetch = Fetch::new("t", 0, 0).set("maxWaitMs", 200).set("minBytes", 1 << 20);
    fetch.call(&mut server.client().unwrap(), 12).unwrap();
    let bytes = 40 * batch(0).len();
    let metrics = await_metrics(
        &address,
        &[
            ("kafka_server_brokertopicmetrics_messagesin_total topic=t", 120),
            ("kafka_server_brokertopicmetrics_bytesin_total topic=t", bytes),
            ("kafka_server_brokertopicmetrics_bytesout_total topic=t", bytes),
            ("kafka_log_log_size topic=t partition=0", bytes),
            ("kafka_network_requestmetrics_requests_total request=Produce version=9", 43),
            ("kafka_network_requestmetrics_errors_total request=Produce error=UNKNOWN_TOPIC_OR_PARTITION", 2),
            ("kafka_network_requestmetrics_errors_total request=CreateTopics error=TOPIC_ALREADY_EXISTS", 1),
            ("milena_request_duration_seconds_count request=FetchConsumer", 1),
            ("milena_request_duration_seconds_bucket request=FetchConsumer le=0.131072", 0),
            ("kafka_server_socket_server_metrics_connection_count", 0),
        ],
    );
    assert!((31.0..=43.0).contains(&sum(&metrics, "milena_request_duration_seconds_count request=Produce").unwrap()));
    assert!(sum(&metrics, "kafka_log_logflushstats_logflushrateandtimems_count") > Some(0.0));

    run(&server, "kafka-topics {at} --delete --topic t");
    let metrics = await_metrics(&address, &[("kafka_server_brokertopicmetrics_messagesin_total", 120)]);
    assert!(!metrics.contains("topic=\"t\""));
    assert_eq!(["/", "/readyz", "/readyz?typo"].map(|path| get(&address, path).unwrap().0), [404, 200, 400]);
}

#[test]
fn requests_are_in_the_purgatory_while_they_wait() {
    let (server, address) = monitored(&[]);
    topic(&server, "t", 3, "a\n");
    let await_waiting = |count| {
        let requests = "kafka_server_delayedoperationpurgatory_numdelayedoperations";
        let partitions = "kafka_server_delayedoperationpurgatory_purgatorysize delayedOperation=Fetch";
        await_metrics(&address, &[(requests, count), (partitions, 2 * count)]);
    };
    let fetch = Fetch::each("t", [1, 2], 0).set("maxWaitMs", 600_000).set("minBytes", 1).body();
    let mut clients = [(); 3].map(|()| server.client().unwrap());
    for client in &mut clients {
        client.send("Fetch", 12, &fetch).unwrap();
    }
    await_waiting(3);
    produce(&server, "t -p 1", "b\n");
    await_waiting(0);
}

#[test]
fn failed_requests_are_counted_for_their_topic() {
    let (server, address) = monitored(&[]);
    run(&server, "topic create other");
    create_t(&server, "--config max.message.bytes=200", "a\n");
    let mut client = server.client().unwrap();
    client.call("Produce", 9, &produce_request(0, &Batch::of(100, 0).build())).unwrap();
    Fetch::new("t", 0, 0).set_per_partition("partitionMaxBytes", -1).call(&mut client, 12).unwrap();
    // An offset that is out of range is no failure.
    Fetch::new("other", 0, 7).call(&mut client, 12).unwrap();
    for api in ["produce", "fetch"] {
        let of = |topic| format!("kafka_server_brokertopicmetrics_failed{api}requests_total topic={topic}");
        await_metrics(&address, &[(&of("t"), 1), (&of("other"), 0)]);
    }
}

#[test]
fn a_quota_is_reported_under_the_entity_that_shares_it() {
    let (server, address) = monitored(&[("quota.window.size.seconds", "3600")]);
    run(&server, "quota set --default-user producer_byte_rate=1");
    let response =
        server.client().unwrap().call("Produce", 9, &produce_request(0, &Batch::of(5000, 0).build())).unwrap();
    let throttle_ms = response["throttleTimeMs"].as_u64().filter(|ms| *ms > 0).unwrap() as usize;
    await_metrics(
        &address,
        &[("kafka_server_quota_throttle_time resource=Produce user=ANONYMOUS clientId=", throttle_ms)],
    );
}

#[test]
fn an_offset_beyond_the_log_has_no_lag_sample() {
    let (server, address) = monitored(&[]);
    topic(&server, "t", 2, "a\n");
    run(&server, "group reset g --topic t --to-earliest --execute");
    lag::commit(&server, "g", "t", 5);

    let metrics = await_metrics(&address, &[("kafka_consumergroup_current_offset", 5)]);
    assert_eq!(sum(&metrics, "kafka_consumergroup_lag_sum"), None);
}

#[test]
fn a_local_cluster_has_one_console_and_reports_the_lag_on_all_leaders() {
    let dir = TempDir::new().unwrap();
    let arguments = format!("--nodes 3 --listen 127.0.0.1:0 --override offsets.topic.num.partitions=1 {ANY_PORT}");
    let arguments = arguments + " --override share.coordinator.state.topic.num.partitions=3";
    let mut cluster = Process::spawn(dir.path(), &arguments).ready();
    let (server, address) = (at(&cluster.line("node 1 listens on ")), cluster.line("milena: console at http://"));
    create_t(&server, "--replica-assignment 1:2:3,2:3:1,3:1:2", "a\n");
    produce(&server, "t -p 1", "b\nc\n");
    produce(&server, "t -p 2", "d\ne\nf\ng\n");
    run(&server, "group reset g --topic t --to-earliest --execute");
    let metrics = await_metrics(
        &address,
        &[
            ("kafka_consumergroup_lag consumergroup=g topic=t partition=2", 4),
            ("kafka_consumergroup_lag_sum", 7),
            ("kafka_log_log_logendoffset topic=t", 21),
            ("kafka_broker_info", 3),
            ("kafka_topic_partitions topic=t", 3),
            ("kafka_topic_partition_leader topic=t partition=1", 2),
            ("kafka_topic_partition_leader_is_preferred topic=t", 3),
            ("kafka_topic_partition_replicas topic=t", 9),
            ("kafka_topic_partition_in_sync_replica topic=t", 9),
            ("kafka_topic_partition_under_replicated_partition topic=t", 0),
            ("kafka_server_group_coordinator_metrics_group_count", 1),
            ("kafka_controller_kafkacontroller_activecontrollercount", 1),
            ("kafka_server_raft_metrics_current_state_info state=follower", 2),
            ("milena_ready node=3", 1),
        ],
    );
    for name in ["brokertopicmetrics_replicationbytesin_total", "brokertopicmetrics_replicationbytesout_total"] {
        assert!(sum(&metrics, &format!("kafka_server_{name}")) > Some(0.0), "{name}");
    }
    let leader = sum(&metrics, "kafka_server_raft_metrics_current_leader node=1").unwrap();
    let raft = |name, node: f64| sum(&metrics, &format!("kafka_server_raft_{name} node={node}")).unwrap();
    assert_eq!(raft("metrics_current_vote", leader), leader);
    assert!(raft("metrics_append_records_rate", leader) > 0.0 && raft("metrics_commit_latency_avg", leader) > 0.0);
    for name in ["metrics_fetch_records_rate", "channel_metrics_request_total", "channel_metrics_incoming_byte_total"] {
        assert!(raft(name, leader % 3.0 + 1.0) > 0.0, "{name}");
    }
    assert_eq!(sum(&metrics, "kafka_network_requestmetrics_requests_total request=FetchConsumer"), None);
    wait_until("the group", || {
        get(&address, "/groups").is_ok_and(|(status, page)| status == 200 && page.contains(">g<"))
    });

    run(&server, "group reset queue --share --topic t --to earliest --execute");
    await_metrics(&address, &[("kafka_consumergroup_lag consumergroup=queue topic=t partition=2", 4)]);
    run(&server, "consume t -g queue --share -c 2");
    let of_queue = |name| format!("kafka_consumergroup_{name} consumergroup=queue");
    await_metrics(&address, &[(&of_queue("lag_sum"), 5), (&of_queue("current_offset"), 2)]);
    cluster.stop();
}

#[test]
fn the_partitions_of_a_stopped_broker_are_still_reported() {
    let [first_dir, second_dir] = [(); 2].map(|()| TempDir::new().unwrap());
    let [port, other] = [(); 2].map(|()| port_range(2));
    let mut first =
        Process::spawn(first_dir.path(), &format!("--node-id 1 --listen 127.0.0.1:{port} {ANY_PORT}")).ready();
    let join = format!("--join 127.0.0.1:{} --override process.roles=broker {ANY_PORT}", port + 1);
    let second = Process::spawn(second_dir.path(), &format!("--node-id 2 --listen 127.0.0.1:{other} {join}")).ready();
    let server = at(&format!("127.0.0.1:{port}"));
    run(&server, "kafka-topics {at} --create --topic offline --replica-assignment 2,2");
    run(&server, "kafka-topics {at} --create --topic moved --replica-assignment 2:1");
    second.stop();
    await_metrics(
        &first.line("milena: console at http://"),
        &[
            (&format!("kafka_broker_info id=1 address=127.0.0.1:{port}"), 1),
            ("kafka_topic_partitions topic=offline", 2),
            ("kafka_topic_partition_under_replicated_partition topic=offline", 2),
            ("kafka_topic_partition_under_replicated_partition topic=moved", 1),
            ("kafka_topic_partition_in_sync_replica topic=moved", 1),
            ("kafka_topic_partition_leader_is_preferred", 0),
        ],
    );
}

#[test]
fn a_node_without_a_quorum_is_live_and_not_ready() {
    for (roles, listeners) in [("broker,controller", ",PLAINTEXT://127.0.0.1:0"), ("controller", "")] {
        let (dir, silent) = (TempDir::new().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let [own, address] = [(); 2].map(|()| format!("127.0.0.1:{}", ports::free()));
        let (file, other, data) =
            (dir.path().join("server.properties"), silent.local_addr().unwrap(), dir.path().display());
        let text = format!(
            "node.id=1\nprocess.roles={roles}\nlisteners=CONTROLLER://{own}{listeners}\nlog.dirs={data}/data
            controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@{own},2@{other}
            milena.metrics.listener={address}"
        );
        std::fs::write(&file, text).unwrap();
        run(&at(&own), &format!("storage format -c {} -t {}", file.display(), milena_testkit::server::CLUSTER_ID));
        let _node = Process::spawn(dir.path(), "--config server.properties");
        let waiting = (503, "node 1: waiting for the controller quorum\n".to_owned());
        wait_until("the probe", || get(&address, "/readyz").is_ok_and(|response| response == waiting));
        assert_eq!(get(&address, "/livez").unwrap().0, 200);
        await_metrics(&address, &[("milena_ready", 0), ("kafka_controller_kafkacontroller_activecontrollercount", 0)]);
    }
}

#[test]
fn only_a_node_without_a_file_opens_the_default_port() {
    let dir = TempDir::new().unwrap();
    let log = Process::spawn(dir.path(), "--listen 127.0.0.1:0").ready().log();
    // Another test may have the port.
    let lines = ["milena: console at http://127.0.0.1:9080\n", "warning: cannot listen on 127.0.0.1:9080"];
    assert!(lines.iter().any(|line| log.contains(line)), "{log}");
    let server = server();
    wait_until("the ready line", || server.log().contains("milena: ready"));
    assert!(!lines.iter().any(|line| server.log().contains(line)) && !server.log().contains("metrics at"));
}

#[test]
fn with_an_authorizer_only_a_configured_listener_has_names() {
    const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
    for (authorizer, is_default, has_names) in [(AUTHORIZER, true, false), (AUTHORIZER, false, true), ("", true, true)]
    {
        let address = format!("127.0.0.1:{}", ports::free());
        let server = Options::new(Kind::Milena(binary().into()))
            .set("authorizer.class.name", authorizer)
            .set("super.users", "User:ANONYMOUS")
            .set("milena.console.listener", &address)
            .set("milena.metrics.listener", if is_default { "default" } else { &address })
            .start()
            .unwrap();
        topic(&server, "merger", 1, "x\n");
        run(&server, "consume merger -g lawyers --from beginning -e");

        let metrics =
            await_metrics(&address, &[("milena_ready", 1), ("kafka_server_replicamanager_offlinereplicacount", 0)]);
        assert!(metrics.contains("request=\"Produce\""), "{metrics}");
        assert_eq!(["merger", "lawyers"].map(|name| metrics.contains(name)), [has_names; 2], "{metrics}");
    }
}

#[test]
fn a_configured_listener_that_cannot_open_fails_the_start() {
    let (dir, taken) = (TempDir::new().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    for (address, message) in [
        (&*taken.local_addr().unwrap().to_string(), "cannot listen on"),
        ("9404", "expected HOST:PORT"),
        ("ftp://127.0.0.1:0", "expected HOST:PORT"),
        ("https://127.0.0.1:0", "needs a key store"),
    ] {
        Process::spawn(
            dir.path(),
            &format!("--listen 127.0.0.1:0 {ANY_PORT} --override milena.metrics.listener={address}"),
        )
        .exits(1, message);
    }
    assert!(!dir.path().join("milena-data").exists());
}

#[test]
fn a_secured_node_counts_authentications_and_its_console_needs_a_login() {
    let (dir, listen) = (TempDir::new().unwrap(), format!("127.0.0.1:{}", port_range(3)));
    let https =
        "--override milena.console.listener=https://127.0.0.1:0 --override listener.name.https.ssl.client.auth=none";
    let mut node =
        Process::spawn(dir.path(), &format!("--secure --data-dir . --listen {listen} {ANY_PORT} {https}")).ready();
    assert!(!node.log().contains("listener.name.https"));
    let (console, address) =
        (node.line("console at https://"), node.line("metrics at http://").replace("/metrics", ""));
    let ca = format!("{}/ca.crt", dir.path().display());
    let trust = [("ssl.truststore.type", "PEM"), ("ssl.truststore.location", &ca)];
    let tls =
        ClientSecurity::new(Protocol { tls: true, sasl: false }, &trust.into_iter().collect()).unwrap().tls.unwrap();
    let status = |path| {
        let connection = rustls::ClientConnection::new(tls.clone(), "127.0.0.1".try_into().unwrap()).unwrap();
        get_over(&mut rustls::StreamOwned::new(connection, TcpStream::connect(&console).unwrap()), &console, path)
            .unwrap()
            .0
    };
    assert_eq!(["/login", "/topics"].map(status), [200, 303]);

    let count = |event| {
        let selector = format!("kafka_server_socket_server_metrics_{event}_authentication_total listener=CLIENT");
        sum(&get(&address, "/metrics").unwrap().1, &selector).unwrap()
    };
    let file = dir.path().join("admin.properties");
    let line = format!("topic list --command-config {}", file.display());
    run(&at(&listen), &line);
    assert!(count("successful") > 0.0 && count("failed") == 0.0);
    assert!(get(&listen, "/").is_err());
    wait_until("the failed handshake", || count("failed") == 1.0);
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("password=\"", "password=\"x")).unwrap();
    assert!(!command(&at(&listen), &line).output().unwrap().status.success() && count("failed") > 1.0);
}

#[test]
fn a_service_notifies_systemd_and_logs_json() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let receive = |state: &[u8]| {
        let mut buffer = [0; 32];
        let length = socket.recv(&mut buffer).unwrap();
        assert_eq!(&buffer[..length], state);
    };
    let variables = [
        ("NOTIFY_SOCKET", path.to_str().unwrap()),
        ("MILENA_LOG_FORMAT", "json"),
        ("MILENA_LOG", "info,kafka.request.logger=debug"),
    ];
    let listen = format!("127.0.0.1:{}", ports::free());
    let mut node = Process::spawn_with(dir.path(), &format!("--listen {listen} {ANY_PORT}"), &variables);
    receive(b"READY=1");
    let client_id = "\"\n\u{1b}\u{9b}\u{202e}";
    at(&listen)
        .client()
        .unwrap()
        .send_frame(&wire::request("ApiVersions", 0, 7, Some(client_id), &json!({})).unwrap())
        .unwrap();
    _ = ["request completed", "Kafka Server started"].map(|text| node.line(text));
    let lines: Vec<Value> = node.log().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(lines.iter().any(|it| it["level"] == "DEBUG" && it["client_id"] == client_id && it["correlation_id"] == 7));
    assert!(lines.iter().all(|line| line["timestamp"].is_string()) && !node.log().contains(['\u{9b}', '\u{202e}']));
    node.stop();
    receive(b"STOPPING=1");
}

#[test]
fn the_first_request_after_a_burst_and_a_scrape_is_timed() {
    // A connection that moves would leave its last requests unsampled on the first reactor.
    let (server, address) = monitored(&[("num.network.threads", "1")]);
    let mut client = server.client().unwrap();
    (0..95).for_each(|_| drop(client.call("ListGroups", 0, &json!({})).unwrap()));
    get(&address, "/metrics").unwrap();
    client.call("ListGroups", 0, &json!({})).unwrap();
    await_metrics(&address, &[("milena_request_duration_seconds_count request=ListGroups", 96)]);
}

#[test]
fn on_loopback_a_scrape_needs_a_known_host_name() {
    let (_server, address) = monitored(&[("milena.console.allowed.hosts", "proxy.test")]);
    let status = |host, path| get_over(&mut TcpStream::connect(&address).unwrap(), host, path).unwrap().0;
    let hosts = ["localhost:1", "[::1]:1", "Proxy.test", "other.test:1"];
    assert_eq!(hosts.map(|host| status(host, "/metrics")), [200, 200, 200, 403]);
    assert_eq!(status("other.test", "/livez"), 200);
}

#[test]
fn the_console_reaches_the_inter_broker_listener_with_its_trust_store() {
    let data = concat!(env!("CARGO_MANIFEST_DIR"), "/../security/tests/data");
    let [keys, store, ca] = ["unprotected.p12", "trust.p12", "ca.crt"].map(|name| format!("{data}/{name}"));
    let (dir, ca) = (TempDir::new().unwrap(), std::fs::read_to_string(ca).unwrap());
    // Nothing listens at the first advertised address.
    let advertised = format!("MAPPED://localhost:{},SSL://localhost:0", ports::free());
    let shared = [
        ("KAFKA_LISTENERS", "MAPPED://localhost:0,SSL://localhost:0"),
        ("KAFKA_ADVERTISED_LISTENERS", &advertised),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "MAPPED:SSL,SSL:SSL,CONTROLLER:PLAINTEXT"),
        ("KAFKA_INTER_BROKER_LISTENER_NAME", "SSL"),
        ("KAFKA_SSL_KEYSTORE_LOCATION", &keys),
    ];
    let start = |more: &[(&str, &str)]| Process::spawn_with(dir.path(), ANY_PORT, &[&shared, more].concat()).ready();
    let inline = [("KAFKA_SSL_TRUSTSTORE_TYPE", "PEM"), ("KAFKA_SSL_TRUSTSTORE_CERTIFICATES", &ca)];
    for trust in
        [inline, [("KAFKA_SSL_TRUSTSTORE_LOCATION", &store), ("KAFKA_SSL_TRUSTSTORE_PASSWORD", "store-secret")]]
    {
        let mut node = start(&trust);
        assert_eq!(get(&node.line("console at http://"), "/topics").unwrap().0, 200);
    }
    start(&[inline[0], inline[1], ("KAFKA_SSL_CLIENT_AUTH", "required")]).line("the console needs a key store");
}
