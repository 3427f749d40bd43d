//! `kafka-server-start` and `kafka-server-stop`. Other nodes may run on the machine, so every stop names a unique node id.

use std::fs::{self, File};

use milena_testkit::server::CLUSTER_ID;
use milena_testkit::{oracle, ports};
use tempfile::TempDir;

use super::nodes::at;
use super::*;

/// The tools' links and a formatted node. Dropping it kills the node.
struct Installation {
    dir: TempDir,
    id: u32,
    server: Server,
}

impl Installation {
    /// Each installation of this process has its own `number`.
    fn new(number: u32) -> Self {
        let id = 1_000_000_000 + std::process::id() * 10 + number;
        let dir = TempDir::new().unwrap();
        let [broker, controller] = [(); 2].map(|()| format!("127.0.0.1:{}", ports::free()));
        let text = format!(
            "node.id={id}\nprocess.roles=broker,controller\nlisteners=PLAINTEXT://{broker},CONTROLLER://{controller}
            controller.listener.names=CONTROLLER\ncontroller.quorum.voters={id}@{controller}\nlog.dirs=data"
        );
        fs::write(dir.path().join("server.properties"), text).unwrap();
        let it = Self { dir, id, server: at(&broker) };
        run(&it.server, &format!("install-aliases {}/bin", it.dir.path().display()));
        let format = format!("format -c server.properties -t {CLUSTER_ID}");
        assert!(it.tool("storage", &format).output().unwrap().status.success());
        it
    }

    fn tool(&self, name: &str, arguments: &str) -> Command {
        let mut command = isolated(self.dir.path().join(format!("bin/kafka-{name}.sh")));
        command.args(arguments.split_whitespace()).current_dir(&self.dir).env_remove("LOG_DIR");
        command
    }

    /// Runs in another directory than the node.
    fn stop(&self, signal: &str) -> Option<i32> {
        let mut command = self.tool("server-stop", &format!("--node-id={}", self.id));
        command.current_dir("/").env("SIGNAL", signal).output().unwrap().status.code()
    }

    fn await_line(&self, log: &str, line: &str) {
        wait_until(line, || fs::read_to_string(self.dir.path().join(log)).unwrap().contains(line));
    }
}

impl Drop for Installation {
    fn drop(&mut self) {
        self.stop("KILL");
    }
}

#[test]
fn nodes_start_in_the_foreground_or_as_daemons_and_stop_by_id() {
    let [foreground, daemon] = [0, 1].map(Installation::new);
    let mut start = foreground.tool("server-start", "server.properties --override num.partitions=3");
    start.stdout(File::create(foreground.dir.path().join("out")).unwrap()).stderr(Stdio::piped());
    let child = start.spawn().unwrap();
    let started =
        daemon.tool("server-start", "-daemon server.properties --override num.partitions=3").output().unwrap();
    assert!(started.status.success() && started.stdout.is_empty(), "{started:?}");
    for (node, log) in [(&daemon, "logs/kafkaServer.out"), (&foreground, "out")] {
        node.await_line(log, "Kafka Server started");
        assert_eq!(node.stop("TYPO"), Some(1));
        let configs = run(&node.server, &format!("kafka-configs {{at}} --describe --all --broker {}", node.id));
        assert!(configs.contains(" num.partitions=3 "), "{configs}");
        assert_eq!(node.stop(""), Some(0));
        node.await_line(log, "milena: stopped in order");
    }
    assert!(finish(child).status.success());
}

/// Checks the arguments with which no node starts.
fn check_arguments(start: impl Fn(&str) -> Command) {
    for (arguments, code, text) in [
        ("--version", 0, "4.4.0\n"),
        ("", 1, "server.properties [--override property=value]*"),
        ("missing.properties", 1, "missing.properties"),
        ("server.properties extra", 1, "extra"),
        ("server.properties --nodes", 1, "nodes"),
        ("server.properties --override num.partitions=x", 1, "num.partitions"),
    ] {
        let output = start(arguments).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && printed.contains(text), "{arguments}: {printed}");
    }
}

#[test]
fn wrong_arguments_start_no_node() {
    let node = Installation::new(2);
    check_arguments(|arguments| node.tool("server-start", arguments));
    check_arguments(|arguments| node.tool("server-start", &format!("-daemon {arguments}")));
    assert!(!node.dir.path().join("logs").exists());
}

#[test]
#[ignore = "needs Apache Kafka"]
fn apache_kafka_has_the_same_server_arguments() {
    let node = Installation::new(3);
    check_arguments(|arguments| {
        let mut command = oracle::java(&oracle::jars().unwrap(), 256);
        command.arg("kafka.Kafka").args(arguments.split_whitespace()).current_dir(&node.dir);
        command
    });
}
