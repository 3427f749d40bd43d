//! The rights that other users have to the files of a node and of the commands.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use milena_testkit::ports;
use tempfile::TempDir;

use super::nodes::{Process, at};
use super::*;

const NO_HTTP: &str = "--no-registry --override milena.console.listener= --override milena.metrics.listener=";

/// Runs `milena` in `dir`, with a umask that lets the group write and others read.
fn spawn(dir: &Path, line: &str) -> Process {
    let mut shell = isolated("sh");
    shell.current_dir(dir).args(["-c", r#"umask 002; exec "$0" "$@""#, binary()]);
    Process::of(shell.args(line.split_whitespace()))
}

fn mode(path: impl AsRef<Path>) -> u32 {
    path.as_ref().metadata().unwrap().permissions().mode() & 0o777
}

fn create_dir(path: &Path, mode: u32) {
    fs::create_dir_all(path).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// The files and directories below `path`.
fn below(path: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    children.flat_map(|child| [below(&child), vec![child]].concat()).collect()
}

#[test]
fn a_node_creates_nothing_that_others_can_use() {
    let dir = TempDir::new().unwrap();
    let [data, store] = ["data", "store"].map(|name| dir.path().join(name));
    create_dir(&data, 0o775);
    create_dir(&store, 0o775);
    let address = format!("127.0.0.1:{}", ports::free());
    let line = format!(
        "start --listen {address} --data-dir data {NO_HTTP} --remote-storage file://{}
        --override milena.audit.log=audit/log --override remote.log.manager.task.interval.ms=100",
        store.display()
    );
    let node = spawn(dir.path(), &line).ready();

    run(&at(&address), "topic create t -c remote.storage.enable=true -c segment.ms=1 -c retention.ms=-1");
    for time in [1000, 2000] {
        produce(&at(&address), "t --format json", &json!({"value": "x", "timestamp": time}).to_string());
    }
    wait_until("an upload", || below(&store).iter().any(|path| path.extension().is_some_and(|it| it == "log")));
    node.stop();

    assert!(dir.path().join("audit/log").exists());
    let open = Vec::from_iter(below(dir.path()).into_iter().filter(|path| mode(path) & 0o007 != 0));
    assert!(open.is_empty(), "{open:?}");
    assert_eq!([mode(&data), mode(&store), mode(data.join("meta.properties"))], [0o770, 0o770, 0o660]);
}

#[test]
fn a_start_closes_formatted_directories_and_no_others() {
    let dir = TempDir::new().unwrap();
    let [data, metadata, foreign] = ["data", "metadata", "foreign"].map(|name| dir.path().join(name));
    let start = format!("start --listen 127.0.0.1:0 {NO_HTTP}");
    let line = format!("{start} --data-dir data --override metadata.log.dir=metadata");
    spawn(dir.path(), &line).ready().stop();

    create_dir(&data, 0o755);
    create_dir(&metadata, 0o777);
    spawn(dir.path(), &line).ready().stop();
    assert_eq!([mode(data), mode(metadata)], [0o750, 0o770]);

    create_dir(&foreign.join("photos"), 0o755);
    create_dir(&foreign, 0o755);
    spawn(dir.path(), &format!("{start} --data-dir foreign")).exits(1, "foreign");
    assert_eq!(mode(foreign), 0o755);
}

#[test]
fn only_the_man_pages_and_the_aliases_are_for_all_users() {
    let dir = TempDir::new().unwrap();
    let settings = "node.id=1\nprocess.roles=controller\nlisteners=CONTROLLER://localhost:1\nlog.dirs=data
        controller.listener.names=CONTROLLER\ncontroller.quorum.voters=1@localhost:1";
    fs::write(dir.path().join("file"), settings).unwrap();
    let format = format!("kafka-storage format -c file -t {}", milena_testkit::server::CLUSTER_ID);

    for line in ["man man", "install-aliases bin", &format] {
        spawn(dir.path(), line).exits(0, "");
    }
    let modes = ["man", "man/milena.1", "bin", "data", "data/meta.properties"].map(|it| mode(dir.path().join(it)));
    assert_eq!(modes, [0o775, 0o664, 0o775, 0o770, 0o660]);
}
