//! A node whose quorum does not respond.

use std::net::{TcpListener, TcpStream};

use milena_testkit::ports;
use tempfile::TempDir;

use super::*;

/// The formatted directory of a broker, and a controller that accepts connections and never responds.
struct Joining {
    dir: TempDir,
    controller: TcpListener,
    port: u16,
}

impl Joining {
    fn new(settings: &str) -> Self {
        let (dir, controller) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let (quorum, port) = (controller.local_addr().unwrap(), ports::free());
        let config = format!(
            "process.roles=broker\nnode.id=1\nlog.dirs=data\nlisteners=PLAINTEXT://127.0.0.1:{port}\n\
             controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers={quorum}\n{settings}"
        );
        std::fs::write(dir.path().join("server.properties"), config).unwrap();
        let joining = Self { dir, controller, port };
        let formatted = joining.run("storage format -c server.properties -t cluster").wait_with_output().unwrap();
        assert!(formatted.status.success(), "{formatted:?}");
        joining
    }

    fn run(&self, line: &str) -> Child {
        let mut command = isolated(binary());
        command.args(line.split(' ')).current_dir(self.dir.path());
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }
}

#[test]
fn a_broker_that_waits_for_the_quorum_refuses_clients_and_stops_at_sigterm() {
    let joining = Joining::new("initial.broker.registration.timeout.ms=3600000");
    let marker = joining.dir.path().join("data/.kafka_cleanshutdown");
    std::fs::write(&marker, r#"{"version":0,"brokerEpoch":7}"#).unwrap();
    let broker = joining.run("start server.properties");
    let _fetching = joining.controller.accept().unwrap();
    assert!(TcpStream::connect(("127.0.0.1", joining.port)).is_err());
    kill_process(Pid::from_child(&broker), Signal::TERM).unwrap();
    let output = broker.wait_with_output().unwrap();
    let log = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && log.ends_with("milena: stopped before it was ready\n"), "{output:?}");
    assert!(!log.contains("there is 1 broker") && output.stderr.is_empty(), "{output:?}");
    assert!(marker.exists());
}

#[test]
fn a_controller_that_waits_for_a_dynamic_quorum_refuses_clients() {
    let joining = Joining::new("initial.broker.registration.timeout.ms=3600000");
    let listeners = format!("PLAINTEXT://127.0.0.1:{},CONTROLLER://127.0.0.1:{}", joining.port, ports::free());
    let overrides = format!("--override process.roles=broker,controller --override listeners={listeners}");
    let node = joining.run(&format!("start server.properties {overrides}"));
    let _fetching = joining.controller.accept().unwrap();
    let connected = TcpStream::connect(("127.0.0.1", joining.port));
    assert!(terminate(node).status.success());
    assert!(connected.is_err());
}

#[test]
fn a_broker_that_cannot_start_exits_with_the_reason() {
    for (settings, reason) in [
        ("initial.broker.registration.timeout.ms=100", "controller.quorum.bootstrap.servers"),
        (
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
            "listener CONTROLLER: sasl.mechanism.controller.protocol",
        ),
    ] {
        let joining = Joining::new(settings);
        let output = joining.run("start -c server.properties").wait_with_output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && error.contains(reason), "{output:?}");
    }
}

#[test]
fn a_broker_given_as_the_controller_is_named_in_the_log() {
    let other = server();
    let joining = Joining::new(&format!(
        "controller.quorum.bootstrap.servers={}\ncontroller.quorum.request.timeout.ms=60000",
        other.addr()
    ));
    let mut broker = joining.run("start server.properties");
    let mut lines = BufReader::new(broker.stdout.take().unwrap()).lines().map(Result::unwrap);
    let warning = lines.find(|line| line.contains("cannot fetch metadata"));
    broker.kill().unwrap();
    broker.wait().unwrap();
    assert!(warning.as_ref().is_some_and(|line| line.contains("a broker, not a controller")), "{warning:?}");
}

#[test]
fn doctor_compares_the_node_id_and_says_that_it_does_not_check_the_controllers() {
    let joining = Joining::new("");
    let doctor = || {
        let output = joining.run("doctor -c server.properties").wait_with_output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let text = doctor();
    assert!(text.contains("the node can start") && text.contains("cluster id are not checked"), "{text}");
    let file = joining.dir.path().join("server.properties");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("node.id=1", "node.id=2")).unwrap();
    let text = doctor();
    assert!(text.contains("node.id is 2, but meta.properties has 1") && !text.contains("can start"), "{text}");
}

#[test]
fn the_hints_for_an_unformatted_directory_name_the_cluster_id() {
    let joining = Joining::new("");
    std::fs::remove_file(joining.dir.path().join("data/meta.properties")).unwrap();
    for line in ["start -c server.properties", "doctor -c server.properties"] {
        let output = joining.run(line).wait_with_output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(1) && text.contains("--cluster-id"), "{line}: {text}");
    }
}
