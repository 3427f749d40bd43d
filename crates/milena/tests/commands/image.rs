//! Runs the image's entry point, `docker/run`, in a directory with the image's layout. Checks that the environment from
//! test containers and compose files starts a broker. Also checks the broker's output, which is all that a container
//! shows.

mod kubernetes;
mod secrets;
mod strimzi;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::JoinHandle;

use milena_client::Client;
use milena_testkit::batch::Batch;
use milena_testkit::client::Event;
use milena_testkit::ports;
use milena_testkit::ready;
use milena_testkit::requests::{Produce, create_topic};
use milena_testkit::scrape;
use milena_testkit::server::process::Process;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::wait::poll;
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use yaml_rust2::{Yaml, YamlLoader};

use crate::nodes::{at, await_output, create_t, wait_until_healthy};
use crate::{binary, capture_stderr};

/// The log line that test containers wait for.
const READY: &str = "Transitioning from RECOVERY to RUNNING";

/// Copies a program in a child process. If another thread forked while this process had the file open, running it would
/// fail with ETXTBSY.
fn install(from: &Path, to: &Path) {
    assert!(Command::new("install").args([from, to]).status().unwrap().success());
}

/// The image's directory tree.
struct Image {
    root: TempDir,
}

impl Image {
    fn new() -> Self {
        let root = TempDir::with_prefix("milena-image-").unwrap();
        let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docker");
        for dir in ["etc/kafka/docker", "opt/kafka/bin", "opt/kafka/config", "mnt/shared/config", "tmp"] {
            fs::create_dir_all(root.path().join(dir)).unwrap();
        }
        for name in ["run", "server.properties"] {
            install(&files.join(name), &root.path().join("etc/kafka/docker").join(name));
        }
        symlink(binary(), root.path().join("opt/kafka/bin/milena")).unwrap();
        Self { root }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// A command with only the environment that a container has.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("KAFKA_LOG_DIRS", self.path("data"));
        command
    }

    fn run(&self) -> Command {
        self.command(self.path("etc/kafka/docker/run").to_str().unwrap())
    }
}

/// A running entry point and its output so far.
struct Running {
    child: Process,
    lines: Vec<String>,
    stderr: JoinHandle<String>,
}

impl Running {
    /// Starts the command, and waits until the broker is ready or has exited.
    fn start(command: &mut Command) -> Self {
        // A script that waits for the broker does not forward signals.
        let mut child = Process::spawn_group(command.stdout(Stdio::piped()).stderr(Stdio::piped())).unwrap();
        let stderr = capture_stderr(child.child());

        let mut output = BufReader::new(child.child().stdout.take().unwrap()).lines();
        let mut lines = Vec::new();
        for line in output.by_ref().map_while(Result::ok) {
            let ready = line.contains(READY);
            lines.push(line);
            if ready {
                break;
            }
        }
        // Drain later output, so that a full pipe does not block the broker.
        std::thread::spawn(move || output.for_each(drop));
        Self { child, lines, stderr }
    }

    fn is_ready(&self) -> bool {
        self.lines.last().is_some_and(|line| line.contains(READY))
    }

    /// The client address of a listener, from the broker's output.
    fn address(&self, listener: &str) -> String {
        let front = format!("milena: {listener} listens on ");
        let port =
            self.lines.iter().find_map(|line| line.strip_prefix(&front)?.rsplit(':').next()?.parse::<u16>().ok());
        format!("localhost:{}", port.unwrap_or_else(|| panic!("{:?}", self.lines)))
    }

    /// Sends SIGTERM, as `docker stop` does, and expects a clean shutdown.
    fn stop(mut self) {
        self.child.signal(Signal::TERM).unwrap();
        let status = self.child.wait().unwrap();

        let stderr = self.stderr.join().unwrap();
        assert!(status.success() && !stderr.contains("panicked at"), "the broker crashed: {status}");
    }
}

async fn cluster_id(bootstrap: &str) -> String {
    let client = Client::builder().bootstrap_servers(bootstrap).build().unwrap();
    client.admin().describe_cluster().await.unwrap().id
}

/// Replaces the ports of the image's default settings, which another test or program may have.
fn on_free_ports(settings: &str) -> String {
    settings.replace("9092", "0").replace("9093", &ports::free().to_string())
}

/// Sets the environment of a test container.
fn as_test_containers(command: &mut Command) -> &mut Command {
    command.envs([
        ("CLUSTER_ID", "4L6g3nShT-eMCtK--X86sw"),
        ("KAFKA_LISTENERS", &format!("PLAINTEXT://:0,BROKER://:0,CONTROLLER://:{}", ports::free())),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"),
        ("KAFKA_INTER_BROKER_LISTENER_NAME", "BROKER"),
        ("KAFKA_PROCESS_ROLES", "broker,controller"),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_NODE_ID", "1"),
        ("KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR", "1"),
        ("KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS", "1"),
        ("KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR", "1"),
        ("KAFKA_TRANSACTION_STATE_LOG_MIN_ISR", "1"),
        ("KAFKA_LOG_FLUSH_INTERVAL_MESSAGES", "9223372036854775807"),
        ("KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS", "0"),
    ])
}

#[tokio::test]
async fn a_script_copied_in_later_sets_the_advertised_listeners() {
    let image = Image::new();
    let script = image.path("tmp/start.sh");
    let wait = format!("while [ ! -x {0} ]; do sleep 0.1; done; {0}", script.display());
    let mut command = image.command("sh");
    // The port mapping is chosen before the broker starts.
    let port = ports::free();
    let listeners = format!("PLAINTEXT://:{port},BROKER://:0,CONTROLLER://:{}", ports::free());
    as_test_containers(command.args(["-c", &wait])).env("KAFKA_LISTENERS", listeners);
    let (run, written) = (image.path("etc/kafka/docker/run"), script.with_extension("new"));
    let text = format!(
        "#!/bin/bash\nexport KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:{port},BROKER://localhost:9093\n{}\n",
        run.display()
    );
    fs::write(&written, text).unwrap();
    install(&written, &script);
    let running = Running::start(&mut command);
    assert!(running.is_ready(), "{:?}", running.lines);
    assert_eq!(cluster_id(&running.address("PLAINTEXT")).await, "4L6g3nShT-eMCtK--X86sw");
}

#[tokio::test]
async fn a_stopped_container_restarts_on_its_data_directory() {
    let image = Image::new();
    for round in 0..2 {
        let mut command = image.run();
        as_test_containers(&mut command)
            .env("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://localhost:0,BROKER://localhost:0");
        let running = Running::start(&mut command);
        assert!(running.is_ready(), "{round}: {:?}", running.lines);
        assert_eq!(cluster_id(&running.address("PLAINTEXT")).await, "4L6g3nShT-eMCtK--X86sw");
        running.stop();
    }
    assert!(image.path("data/meta.properties").exists());
}

#[test]
fn the_variables_of_the_manual_start_a_container() {
    let page = fs::read_to_string(milena_testkit::cache::repository().join("docs/start/docker.md")).unwrap();
    let page = on_free_ports(&page);
    let variables = page.split("-e ").skip(1).filter_map(|rest| rest.split_whitespace().next()?.split_once('='));

    let image = Image::new();
    let running = Running::start(image.run().envs(variables.filter(|(name, _)| *name != "KAFKA_LOG_DIRS")));
    assert!(running.is_ready(), "{:?}", running.lines);
    running.stop();
}

#[tokio::test]
async fn a_mounted_file_supplies_the_settings_that_the_environment_omits() {
    let image = Image::new();
    let defaults = fs::read_to_string(image.path("etc/kafka/docker/server.properties")).unwrap();
    let mounted = on_free_ports(&defaults) + "num.partitions=7\n";
    fs::write(image.path("mnt/shared/config/server.properties"), mounted).unwrap();
    let running = Running::start(image.run().arg("KAFKA_DEFAULT_REPLICATION_FACTOR=1"));
    assert!(running.is_ready(), "{:?}", running.lines);
    let bootstrap = running.address("PLAINTEXT");
    assert_eq!(cluster_id(&bootstrap).await, "5L6g3nShT-eMCtK--X86sw");
    let admin = Client::builder().bootstrap_servers(&bootstrap).build().unwrap().admin();
    let topic = milena_client::admin::NewTopic::named("t");
    let created = admin.create_topics(vec![topic], false).await.unwrap().remove(0).1.unwrap();
    assert_eq!((created.partitions, created.replication_factor), (7, 1));
}

#[test]
fn the_images_default_settings_start_a_broker() {
    let image = Image::new();
    let defaults = image.path("etc/kafka/docker/server.properties");
    let text = fs::read_to_string(&defaults).unwrap();
    let data = format!("log.dirs={}", image.path("data").display());
    fs::write(&defaults, on_free_ports(&text).replace("log.dirs=/var/lib/kafka/data/logs", &data)).unwrap();
    let [console, registry] = [(); 2].map(|()| format!("127.0.0.1:{}", ports::free()));
    let entry_point = image.path("etc/kafka/docker/run");
    let script = fs::read_to_string(&entry_point).unwrap();
    fs::write(&entry_point, script.replace(":9080", &console).replace(":8081", &registry)).unwrap();
    let mut command = image.command("bash");
    command.arg(entry_point).env_remove("KAFKA_LOG_DIRS").env("KAFKA_HEAP_OPTS", "-Xmx1g");
    let running = Running::start(&mut command);
    assert!(running.is_ready(), "{:?}", running.lines);
    await_page(&console, "/topics");
    await_page(&registry, "/subjects");
    running.stop();

    if cfg!(target_os = "linux") {
        let _other_registry = std::net::TcpListener::bind(&registry).unwrap();
        let running = Running::start(command.env("KAFKA_MILENA_CONSOLE_READ_ONLY", "true"));
        assert!(running.is_ready(), "{:?}", running.lines);
        await_page(&console, "/metrics");
    }
}

#[test]
fn the_data_goes_to_the_volume_unless_a_former_directory_has_some() {
    let image = Image::new();
    let [volume, former, other] = ["volume", "former", "other"].map(|name| image.path(name).display().to_string());
    let [console, registry] = [(); 2].map(|()| format!("127.0.0.1:{}", ports::free()));
    let replacements = [
        ("/var/lib/kafka/data", &volume),
        ("/tmp/kraft-combined-logs", &former),
        ("/tmp/kafka-logs", &other),
        (":9080", &console),
        (":8081", &registry),
    ];
    let [script, defaults] = ["run", "server.properties"].map(|name| image.path("etc/kafka/docker").join(name));
    fs::write(&defaults, on_free_ports(&fs::read_to_string(&defaults).unwrap())).unwrap();
    for path in [&script, &defaults] {
        let text = fs::read_to_string(path).unwrap();
        fs::write(path, replacements.iter().fold(text, |text, (from, to)| text.replace(from, to))).unwrap();
    }

    // Returns whether the volume has data afterwards.
    let start = || {
        let running = Running::start(image.command("bash").arg(&script).env_remove("KAFKA_LOG_DIRS"));
        assert!(running.is_ready(), "{:?}", running.lines);
        running.stop();
        image.path("volume/logs/meta.properties").exists()
    };
    assert!(start());
    fs::rename(image.path("volume/logs"), &former).unwrap();
    assert!(!start());
}

fn await_page(address: &str, path: &str) {
    poll(path, || scrape::get(address, path), |(status, _)| *status == 200).unwrap();
}

#[tokio::test]
async fn values_that_the_apache_image_accepts_start_a_broker() {
    let image = Image::new();
    let mut command = image.run();
    let listeners = format!("PLAINTEXT\\://${{env:HOST}}:0, BROKER://:0, controller://0.0.0.0:{}\n", ports::free());
    as_test_containers(&mut command).envs([
        ("CLUSTER_ID", "-L6g3nShT-eMCtK--X86sw"),
        ("KAFKA_LISTENERS", &listeners),
        ("KAFKA_LISTENER_SECURITY_PROTOCOL_MAP", "BROKER:plaintext, PLAINTEXT:PLAINTEXT, CONTROLLER:PLAINTEXT,"),
        ("KAFKA_CONFIG_PROVIDERS", "env"),
        ("KAFKA_CONFIG_PROVIDERS_ENV_CLASS", "org.apache.kafka.common.config.provider.EnvVarConfigProvider"),
        ("HOST", "127.0.0.1"),
        ("KAFKA_LOG4J_ROOT_LOGLEVEL", "FATAL"),
        ("KAFKA_LOG4J_LOGGERS", "kafka.network.RequestChannel$=WARN, no.such.Logger=ALL,broken"),
    ]);
    let running = Running::start(&mut command);
    assert!(running.is_ready(), "{:?}", running.lines);
    assert!(!running.lines.iter().any(|line| line.contains("INFO")), "{:?}", running.lines);
    assert_eq!(cluster_id(&running.address("PLAINTEXT")).await, "-L6g3nShT-eMCtK--X86sw");
}

#[test]
fn outside_the_image_a_variable_keeps_its_backslashes_and_line_breaks() {
    let image = Image::new();
    let data = image.path("a\\tb\nc");
    let mut command = image.command(binary());
    let running = Running::start(
        command.args(["start", "--no-registry", "--listen", "localhost:0"]).env("KAFKA_LOG_DIRS", &data),
    );
    assert!(running.is_ready(), "{:?}", running.lines);
    assert!(data.join("meta.properties").exists());
}

#[test]
fn a_read_only_mounted_file_in_latin1_keeps_its_voters() {
    let image = Image::new();
    let defaults = fs::read_to_string(image.path("etc/kafka/docker/server.properties")).unwrap();
    let mounted = image.path("mnt/shared/config/server.properties");
    fs::write(&mounted, [b"# caf\xe9\r\n", on_free_ports(&defaults).as_bytes()].concat()).unwrap();
    fs::set_permissions(&mounted, fs::Permissions::from_mode(0o444)).unwrap();
    let running = Running::start(image.run().env("KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS", "localhost:9093"));
    assert!(running.is_ready(), "{:?}", running.lines);
    // The next start writes the copy again.
    assert!(!fs::metadata(image.path("opt/kafka/config/server.properties")).unwrap().permissions().readonly());
}

#[test]
fn advertised_listeners_are_rejected_on_a_controller_only_node() {
    let image = Image::new();
    let mut command = image.run();
    command.env("KAFKA_PROCESS_ROLES", "controller").env("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://localhost:9092");
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("is not supported on a KRaft controller"));
}

/// A broker with the topic `t`.
fn broker() -> Server {
    let options = Options::new(Kind::Milena(binary().into())).under(&["env", "-u", "MILENA_LOG"]);
    let server = options.set("offsets.topic.num.partitions", "1").set("log.retention.ms", "-1").start().unwrap();
    create_topic(&mut server.client().unwrap(), "t", 1, &[]).unwrap();
    server
}

/// Sends a request, and asserts that `part` of the response has no error.
fn call_ok(server: &Server, api: &str, version: i16, body: &Value, part: &str) {
    let response = server.client().unwrap().call(api, version, body).unwrap();
    assert_eq!(response.pointer(part).unwrap()["errorCode"], 0, "{response}");
}

/// Asserts that exactly one log line contains all of `parts`.
#[track_caller]
fn assert_logged_once(server: &Server, parts: &[&str]) {
    let log = server.log();
    let lines = log.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
    assert_eq!(lines.count(), 1, "{parts:?} in\n{log}");
}

#[test]
fn a_broker_logs_its_startup_and_shuts_down_cleanly_on_ctrl_c() {
    let mut server = broker();
    assert!(server.interrupt().unwrap().success());
    assert_logged_once(&server, &["[KafkaRaftServer nodeId=1] Kafka Server started"]);
    assert_logged_once(&server, &["SIGINT received"]);
    server.start().unwrap();
    assert_logged_once(&server, &["Skipping recovery of 1 logs"]);
}

#[test]
fn startup_after_a_kill_logs_recovery_and_truncation() {
    let mut server = broker();
    let batch = Batch::of(3, 1_700_000_000_000).build();
    assert_eq!(Produce::new("t", 0, &batch).call(&mut server.client().unwrap(), 9).unwrap()["errorCode"], 0);
    server.kill().unwrap();
    let file = server.data_dir().join("t-0/00000000000000000000.log");
    fs::write(&file, [&fs::read(&file).unwrap()[..], &batch[..30]].concat()).unwrap();
    server.start().unwrap();
    server.stop().unwrap();
    assert_logged_once(&server, &["Recovering 1 logs", "no clean shutdown file"]);
    assert_logged_once(&server, &["Recovered a log (1/1 completed)", "partition=t-0", "end=3"]);
    let location = format!("position={} offset=3 bytes=30", batch.len());
    assert_logged_once(&server, &["the log was truncated", file.to_str().unwrap(), &location]);
    assert_logged_once(&server, &["not stopped in order last time; 1 checked, 30 bytes cut"]);
}

#[test]
fn the_recovery_of_many_logs_is_logged_in_few_lines() {
    let mut server = broker();
    let client = &mut server.client().unwrap();
    create_topic(client, "many", 110, &[]).unwrap();
    let batch = Batch::of(1, 1_700_000_000_000).build();
    (0..110).for_each(|index| assert_eq!(Produce::new("many", index, &batch).call(client, 9).unwrap()["errorCode"], 0));
    server.kill().unwrap();
    server.start().unwrap();
    server.stop().unwrap();
    assert!((1..=55).contains(&server.log_tail(1000).matches("Recovered a log").count()));
}

#[test]
fn a_restart_logs_the_number_of_loaded_commits_and_keys() {
    let mut server = broker();
    ready::all_groups(&mut server.client().unwrap()).unwrap();
    for (offset, group) in ["g", "g", "h"].into_iter().enumerate() {
        let topics = json!([{"name": "t", "partitions": [{"partitionIndex": 0, "committedOffset": offset}]}]);
        call_ok(&server, "OffsetCommit", 8, &json!({"groupId": group, "topics": topics}), "/topics/0/partitions/0");
    }
    server.stop().unwrap();
    server.start().unwrap();
    ready::all_groups(&mut server.client().unwrap()).unwrap();
    assert_logged_once(&server, &["loaded 3 commits for 2 keys of 2 groups", "__consumer_offsets-0"]);
}

#[test]
fn bad_input_is_one_line_with_its_sender_and_the_reason() {
    let mut server = broker();
    let mut client = server.client().unwrap();
    client.send_bytes(&(-7_i32).to_be_bytes().repeat(100)).unwrap();
    assert_eq!(client.next_event(client.timeout).unwrap(), Event::Closed);
    drop(client);
    server.stop().unwrap();
    assert_logged_once(&server, &["peer="]);
    assert_logged_once(&server, &["peer=127.0.0.1:", "a frame of -7 bytes"]);
}

#[test]
fn a_broker_only_node_is_formatted_without_a_quorum_of_its_own() {
    let image = Image::new();
    let mut command = image.run();
    command.envs([
        ("KAFKA_PROCESS_ROLES", "broker"),
        ("KAFKA_NODE_ID", "1"),
        ("KAFKA_LISTENERS", "PLAINTEXT://127.0.0.1:0"),
        ("KAFKA_CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("KAFKA_INITIAL_BROKER_REGISTRATION_TIMEOUT_MS", "1"),
    ]);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    command.env("KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS", silent.local_addr().unwrap().to_string());
    let output = command.output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("has not caught up"), "{output:?}");
    assert!(image.path("data/meta.properties").exists());
}

/// The strings, lists and maps of a YAML document, with its merge keys applied.
fn merged(yaml: &Yaml) -> Value {
    match yaml {
        Yaml::Hash(entries) => {
            let entries = entries.iter().flat_map(|(key, value)| match (key.as_str().unwrap(), merged(value)) {
                ("<<", Value::Object(inherited)) => inherited.into_iter().collect(),
                (key, value) => vec![(key.to_owned(), value)],
            });
            entries.collect()
        }
        Yaml::Array(items) => items.iter().map(merged).collect(),
        other => json!(other.as_str()),
    }
}

#[test]
fn the_services_of_the_compose_file_form_a_cluster() {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docker/compose.yaml")).unwrap();
    let compose = merged(&YamlLoader::load_from_str(&text).unwrap()[0]);
    let services = compose["services"].as_object().unwrap();
    // Each port of each container becomes a loopback port.
    let names = services.keys().flat_map(|name| [8081, 9080, 9092, 9093, 9094].map(|port| format!("{name}:{port}")));
    let network: BTreeMap<_, _> = names.map(|name| (name, format!("127.0.0.1:{}", ports::free()))).collect();
    let start = |name: &str, service: &Value| {
        let image = Image::new();
        let mut command = image.run();
        let published: Vec<&str> = service["ports"][0].as_str().unwrap().split(':').collect();
        let (_, volume) = service["volumes"][0].as_str().unwrap().split_once(':').unwrap();
        assert_eq!(service["environment"]["KAFKA_LOG_DIRS"], volume);
        for (key, value) in service["environment"].as_object().unwrap() {
            let value = value.as_str().unwrap().replace("://:", &format!("://{name}:"));
            let value = value.replace(&format!("localhost:{}", published[1]), &format!("{name}:{}", published[2]));
            command.env(key, network.iter().fold(value, |value, (from, to)| value.replace(from, to)));
        }
        (Running::start(command.env("KAFKA_LOG_DIRS", image.path("data"))), image)
    };
    let containers: Vec<_> = std::thread::scope(|scope| {
        let starts: Vec<_> = services.iter().map(|(name, service)| scope.spawn(|| start(name, service))).collect();
        starts.into_iter().map(|start| start.join().unwrap()).collect()
    });
    containers.iter().for_each(|(running, _)| assert!(running.is_ready(), "{:?}", running.lines));
    await_output(&at(&network["milena-1:9092"]), "cluster health --brokers 3", 0, "voters      1,2,3\n");
    let from_host = at(&network["milena-2:9094"]);
    create_t(&from_host, "--partitions 1", "one\n");
    await_output(&from_host, "doctor --can-stop 1", 0, "safe to stop");
    for (name, service) in services {
        for (index, path) in [(1, "/readyz"), (1, "/schemas"), (2, "/subjects")] {
            let (_, port) = service["ports"][index].as_str().unwrap().rsplit_once(':').unwrap();
            await_page(&network[&format!("{name}:{port}")], path);
        }
    }
}

/// Starts a combined node of a dynamic quorum.
fn start_controller(id: usize, address: &str, servers: &str, auto_join: bool) -> (Running, Image) {
    let image = Image::new();
    let mut command = image.run();
    let listeners = format!("BROKER://127.0.0.1:0,CONTROLLER://{address}");
    as_test_containers(&mut command).env("KAFKA_NODE_ID", id.to_string()).env("KAFKA_LISTENERS", listeners);
    command.env("KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS", servers);
    let running = Running::start(command.env("KAFKA_CONTROLLER_QUORUM_AUTO_JOIN_ENABLE", auto_join.to_string()));
    assert!(running.is_ready(), "{servers}: {:?}", running.lines);
    (running, image)
}

#[test]
fn a_controller_whose_bootstrap_servers_name_another_joins_its_cluster() {
    let controllers = [(); 4].map(|()| format!("127.0.0.1:{}", ports::free()));
    let start = |id: usize, servers: usize, auto_join| {
        start_controller(id, &controllers[id - 1], &controllers[..servers].join(","), auto_join)
    };
    let nodes = [start(1, 1, true), start(2, 2, true), start(3, 1, true), start(4, 1, false)];
    let server = at(&nodes[0].0.address("BROKER").replace("localhost", "127.0.0.1"));
    wait_until_healthy(&server, 3);
    await_output(&server, "cluster health", 0, "voters      1,2,3\nbrokers     1,2,3,4\n");
}

#[test]
fn a_single_node_starts_with_aliases_or_an_unused_address_as_bootstrap_servers() {
    let (port, unused) = (ports::free(), ports::free());
    let own = format!("127.0.0.1:{port}");
    for (servers, auto_join) in [(format!("localhost:{port}, {own}"), true), (format!("127.0.0.1:{unused}"), false)] {
        let (running, _image) = start_controller(1, &own, &servers, auto_join);
        running.stop();
    }
}
