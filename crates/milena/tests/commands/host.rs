//! Nodes whose host deletes or protects their paths, as systemd does with the mounts that these tests make.

use tempfile::TempDir;

use super::nodes::{Process, at, outcome, port_range};
use super::*;

const PRIVATE_TMP: &str = "mkdir -p /mnt/systemd-private-1-milena.service-a/tmp && \
                           mount --bind /mnt/systemd-private-1-milena.service-a/tmp /var/tmp";
const READ_ONLY: &str = "mkdir -p /mnt/ro && mount --bind /mnt/ro /mnt/ro && mount -o remount,bind,ro /mnt/ro";
const PROTECT_HOME: &str = "mount -t tmpfs -o ro tmpfs /home";

/// A host whose `/mnt` is a temporary directory, with the settings of one node in `/mnt/node`.
struct Host {
    dir: TempDir,
    address: String,
}

impl Host {
    fn new() -> Self {
        let (dir, port) = (tempfile::tempdir().unwrap(), port_range(3));
        let (address, controller) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", port + 1));
        let settings = format!(
            "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://{address},CONTROLLER://{controller}\n\
             controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers={controller}\nlog.dirs=/mnt/data\n\
             rlmm.config.remote.log.metadata.topic.replication.factor=1\n"
        );
        std::fs::write(dir.path().join("node"), settings).unwrap();
        Self { dir, address }
    }

    /// A command of a unit with these mounts.
    fn command(&self, mounts: &str, line: &str) -> Command {
        // The mounts may hide the binary.
        let script =
            format!(r#"exec 9<"$0" && mount --bind "$1" /mnt && cd / && {mounts} && exec /proc/self/fd/9 {line}"#);
        let mut command = isolated("unshare");
        command.args(["-Urm", "sh", "-c", &script, binary()]).arg(self.dir.path()).env("INVOCATION_ID", "1");
        command
    }

    fn start(&self, mounts: &str, arguments: &str) -> Process {
        Process::of(&mut self.command(mounts, &format!("start --no-registry {arguments}")))
    }
}

#[test]
fn a_lasting_node_in_a_temporary_place_gets_a_warning_and_a_throwaway_node_none() {
    for (parent, problem) in [("/tmp", ""), ("/dev/shm", "/data is on a tmpfs")] {
        let dir = TempDir::new_in(parent).unwrap();
        let address = format!("127.0.0.1:{}", port_range(1));
        let arguments = format!("--listen {address} --data-dir {}/data", dir.path().display());
        let warning = format!("the data directory {}{problem}", dir.path().display());

        let node = Process::spawn(dir.path(), &arguments).ready();
        assert_eq!(node.log().matches(&format!("WARN {warning}")).count(), 1);
        for line in ["doctor".to_owned(), format!("doctor --data-dir {}/data", dir.path().display())] {
            let report = outcome(&at(&address), &line).1;
            assert!(report.lines().any(|it| it.starts_with("warning") && it.contains(&warning)), "{report}");
        }
        node.stop();

        let node = Process::spawn(dir.path(), &format!("--ephemeral {arguments}")).ready();
        assert!(!(node.log() + &outcome(&at(&address), "doctor").1).contains(&warning));
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn auto_format_puts_no_records_into_a_private_tmp() {
    let host = Host::new();
    std::os::unix::fs::symlink("/var/tmp/missing", host.dir.path().join("link")).unwrap();
    for (setting, advice) in [
        ("log.dirs=/var/tmp/a/b", "set log.dirs"),
        ("log.dirs=/mnt/data,/mnt/link/data", "set log.dirs"),
        ("metadata.log.dir=/var/tmp/a", "set log.dirs"),
        ("milena.remote.storage.url=file:///var/tmp/a", "set milena.remote.storage.url"),
    ] {
        let arguments = format!("--config /mnt/node --auto-format --override {setting}");
        host.start(PRIVATE_TMP, &arguments).exits(1, &format!("at each stop: {advice}"));
        let private = host.dir.path().join("systemd-private-1-milena.service-a/tmp");
        assert!(private.read_dir().unwrap().next().is_none() && !host.dir.path().join("data").exists(), "{arguments}");
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn a_private_tmp_takes_a_throwaway_node_and_a_formatted_one() {
    let host = Host::new();
    host.start(PRIVATE_TMP, "--ephemeral --data-dir /var/tmp/test").ready().stop();
    let node = host.start(PRIVATE_TMP, &format!("--listen {} --data-dir /var/tmp/trial", host.address)).ready();
    node.interrupt("WARN the data directory /var/tmp/trial is deleted at each stop");

    let settings = std::fs::read_to_string(host.dir.path().join("node")).unwrap();
    std::fs::write(host.dir.path().join("node"), settings.replace("/mnt/data", "/var/tmp/data")).unwrap();
    let format = host.command(PRIVATE_TMP, "storage format --standalone --config /mnt/node").output().unwrap();
    assert!(format.status.success(), "{format:?}");
    let node = host.start(PRIVATE_TMP, "--config /mnt/node --auto-format").ready();
    node.interrupt("WARN the data directory /var/tmp/data is deleted at each stop");
}

#[test]
#[ignore = "needs user namespaces"]
fn an_error_of_the_sandbox_names_its_directive_but_only_in_a_unit() {
    let start = "start --no-registry --auto-format --config /mnt/node --override";
    for (mounts, line, directive) in [
        (READ_ONLY, format!("{start} log.dirs=/mnt/ro/data"), "ReadWritePaths"),
        (READ_ONLY, format!("{start} milena.audit.log=/mnt/ro/audit.log"), "ReadWritePaths"),
        (PROTECT_HOME, format!("{start} log.dirs=/home/a/data"), "ProtectHome"),
        (PROTECT_HOME, "cluster heal --command-config /home/a/heal.properties".to_owned(), "ProtectHome"),
        (PRIVATE_TMP, "cluster heal --command-config /var/tmp/heal.properties".to_owned(), "PrivateTmp"),
    ] {
        for is_in_unit in [true, false] {
            let host = Host::new();
            let mut command = host.command(mounts, &line);
            if !is_in_unit {
                command.env_remove("INVOCATION_ID");
            }
            let output = command.output().unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success(), "{line}");
            assert_eq!(error.lines().last().unwrap().contains(directive), is_in_unit, "{line}: {error}");
        }
    }
}

#[test]
#[ignore = "needs user namespaces"]
fn a_store_that_the_sandbox_protects_is_named_in_doctor_and_in_each_format_of_the_log() {
    for format in ["text", "json"] {
        let host = Host::new();
        let line = "start --no-registry --auto-format --config /mnt/node --remote-storage file:///mnt/ro/tier";
        let node = Process::of(host.command(READ_ONLY, line).env("MILENA_LOG_FORMAT", format)).ready();
        let server = at(&host.address);
        let report = outcome(&server, "doctor").1;
        assert!(report.contains("broker 1: the remote store /mnt/ro/tier is read-only in the"), "{report}");

        run(&server, "topic create t -c remote.storage.enable=true");
        let failure = || node.log().lines().find(|line| line.contains("(os error 30)")).map(str::to_owned);
        let failure = wait_for("a failed write", || failure().context("none yet")).unwrap();
        assert!(failure.contains("ReadWritePaths"), "{failure}");
        assert_eq!(failure.parse::<Value>().is_ok(), format == "json", "{failure}");
    }
}
