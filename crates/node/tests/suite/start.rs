//! Failed startups. Each gives one message with the reason, and leaves the directory unchanged.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use milena_testkit::batch::{Batch, Stored};

use crate::common::child::Process;
use crate::common::requests::{create_topic, fetch, produce};
use crate::common::{NO_CHECKPOINTS, Node, TempDir, format_directory, start};

const ANYWHERE: &str = "127.0.0.1:0";

/// Everything below a path: folders, and files with their bytes.
fn snapshot(path: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut all = BTreeMap::new();
    let mut pending = vec![path.to_owned()];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            all.insert(path, None);
        } else if path.exists() {
            let bytes = std::fs::read(&path).unwrap();
            all.insert(path, Some(bytes));
        }
    }
    all
}

/// Expects startup to fail, and returns its one-line message. Asserts that nothing below `root` changes.
fn rejected(root: &Path, data_dir: &Path, listen: &str, overrides: &[&str], may_format: bool) -> String {
    let before = snapshot(root);
    let error = start(data_dir, listen, overrides, may_format).err().expect("startup fails");
    let message = error.to_string();
    assert!(!message.contains('\n') && !message.is_empty(), "{message}");
    let after = snapshot(root);
    for (path, bytes) in &after {
        assert!(before.get(path) == Some(bytes), "{} has changed: {message}", path.display());
    }
    assert_eq!(before.len(), after.len(), "a file has gone: {message}");
    message
}

fn dir_path() -> (TempDir, PathBuf) {
    let root = TempDir::with_prefix("milena-start-").unwrap();
    let data = root.path().join("data");
    (root, data)
}

/// The directory of a cleanly stopped node that has a topic with records.
fn used() -> (TempDir, PathBuf) {
    let mut node = Node::start();
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    produce(&mut client, "t", 0, &Batch::of(3, 1_700_000_000_000).build());
    node.stop();
    let root = node.copy();
    let data = root.path().join("data");
    (root, data)
}

#[test]
fn unsupported_security_and_remote_storage_settings_fail_startup() {
    let (root, data) = used();
    for setting in [
        "authorizer.class.name=org.example.Guard",
        "create.topic.policy.class.name=com.example.Policy",
        "remote.log.storage.system.enable=true",
    ] {
        let message = rejected(root.path(), &data, ANYWHERE, &[setting], false);
        let name = setting.split('=').next().unwrap();
        assert!(message.starts_with(name), "{message}");
    }
    start(&data, ANYWHERE, &["authorizer.class.name=", "remote.log.storage.system.enable=false"], false).unwrap();
}

#[test]
fn with_a_configuration_file_nothing_is_formatted() {
    let (root, data) = dir_path();
    let message = rejected(root.path(), &data, ANYWHERE, &[], false);
    assert!(message.contains("meta.properties"), "{message}");
    std::fs::create_dir(&data).unwrap();
    let message = rejected(root.path(), &data, ANYWHERE, &[], false);
    assert!(message.contains("meta.properties"), "{message}");
}

#[test]
fn a_directory_that_holds_something_else_is_left_alone() {
    let (root, data) = dir_path();
    std::fs::create_dir_all(data.join("photos")).unwrap();
    std::fs::write(data.join("photos/cat.jpg"), b"meow").unwrap();
    let message = rejected(root.path(), &data, ANYWHERE, &[], true);
    assert!(message.contains(data.to_str().unwrap()) && message.contains("not empty"), "{message}");
}

#[test]
fn a_path_that_is_no_directory_is_rejected() {
    let (root, data) = dir_path();
    std::fs::write(&data, b"a file").unwrap();
    for may_format in [false, true] {
        let message = rejected(root.path(), &data, ANYWHERE, &[], may_format);
        assert!(message.contains(data.to_str().unwrap()), "{message}");
        let below = data.join("below");
        let message = rejected(root.path(), &below, ANYWHERE, &[], may_format);
        assert!(message.contains(below.to_str().unwrap()), "{message}");
    }
}

#[test]
fn a_port_in_use_is_named_before_anything_is_formatted() {
    let (root, data) = dir_path();
    let other = TcpListener::bind(ANYWHERE).unwrap();
    let address = other.local_addr().unwrap().to_string();
    let message = rejected(root.path(), &data, &address, &[], true);
    assert!(message.contains(&address), "{message}");
    let (root, data) = used();
    let message = rejected(root.path(), &data, &address, &[], true);
    assert!(message.contains(&address), "{message}");
}

#[test]
fn a_directory_that_another_process_serves_is_rejected_and_still_served() {
    let (root, data) = dir_path();
    format_directory(&data);
    let process = Process::start_with(&data, NO_CHECKPOINTS);
    let mut client = process.client();
    // The journal's files would be created in the background.
    create_topic(&mut client, "t", 1, &[("flush.messages", "9223372036854775807")]);
    produce(&mut client, "t", 0, &Batch::of(3, 1_700_000_000_000).build());
    for may_format in [false, true] {
        let message = rejected(root.path(), &data, ANYWHERE, &[], may_format);
        assert!(message.contains(data.to_str().unwrap()), "{message}");
    }
    assert_eq!(fetch(&mut client, "t", 0, 0)["highWatermark"], 3);
    assert_eq!(produce(&mut client, "t", 0, &Batch::of(1, 1_700_000_000_000).build())["baseOffset"], 3);
}

#[test]
fn a_directory_external_node_is_rejected() {
    let (root, data) = used();
    let message = rejected(root.path(), &data, ANYWHERE, &["node.id=7"], true);
    assert!(message.contains('7') && message.contains(data.to_str().unwrap()), "{message}");
}

#[test]
fn a_broken_meta_properties_is_rejected() {
    let (root, data) = used();
    for text in ["version=9\nnode.id=1\ncluster.id=x\n", "version=1\nnode.id=one\ncluster.id=x\n"] {
        std::fs::write(data.join("meta.properties"), text).unwrap();
        let message = rejected(root.path(), &data, ANYWHERE, &[], true);
        assert!(message.contains(data.to_str().unwrap()), "{message}");
    }
}

#[test]
fn one_directory_of_two_that_is_not_formatted_is_rejected() {
    let (root, data) = used();
    let other = root.path().join("other");
    let dirs = format!("log.dirs={},{}", data.display(), other.display());
    let message = rejected(root.path(), &data, ANYWHERE, &[&dirs], true);
    assert!(message.contains(other.to_str().unwrap()), "{message}");
}

#[test]
fn damage_in_the_middle_of_the_metadata_log_is_rejected() {
    let (root, data) = used();
    let file = data.join("__cluster_metadata-0/00000000000000000000.log");
    let mut bytes = std::fs::read(&file).unwrap();
    let batches = Stored::split(&bytes).unwrap();
    let at = batches[..2].iter().map(|batch| batch.bytes().len()).sum::<usize>() - 1;
    assert!(batches.len() > 4);
    bytes[at] ^= 0xff;
    std::fs::write(&file, bytes).unwrap();
    let message = rejected(root.path(), &data, ANYWHERE, &[], true);
    assert!(message.contains("00000000000000000000.log"), "{message}");
}

#[test]
fn an_unsupported_configuration_is_rejected() {
    let (root, data) = dir_path();
    let guarded = ["authorizer.class.name=org.example.Guard"];
    let message = rejected(root.path(), &data, ANYWHERE, &guarded, true);
    assert!(message.contains("authorizer.class.name"), "{message}");
}

#[test]
fn a_missing_directory_is_formatted_without_a_configuration_file() {
    let (_root, data) = dir_path();
    let broker = start(&data, ANYWHERE, &[], true).unwrap();
    assert!(!broker.report().formatted.is_empty());
    broker.stop_blocking().unwrap();
    let broker = start(&data, ANYWHERE, &[], true).unwrap();
    assert!(broker.report().formatted.is_empty() && broker.report().clean);
    broker.stop_blocking().unwrap();
}

#[test]
fn an_empty_metadata_log_beside_partitions_is_rejected() {
    let (root, data) = used();
    let file = data.join("__cluster_metadata-0/00000000000000000000.log");
    let whole = std::fs::read(&file).unwrap();
    for left in [Vec::new(), vec![0; whole.len()], whole[..20].to_vec()] {
        std::fs::write(&file, left).unwrap();
        let message = rejected(root.path(), &data, ANYWHERE, &[], true);
        assert!(message.contains("metadata log") && message.contains("t-0"), "{message}");
    }
    std::fs::remove_file(&file).unwrap();
    assert!(rejected(root.path(), &data, ANYWHERE, &[], true).contains("t-0"));
}
