//! Compares `kafka-metadata-shell` with Kafka's tool. In `data/metadata-shell`, Apache Kafka 4.4.0 wrote the snapshot, and
//! its shell printed `output.txt` for `input.txt`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use milena_testkit::oracle;
use milena_testkit::tool::Tool;
use milena_testkit::wait::poll;

use super::*;

fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/metadata-shell").join(name)
}

fn milena(snapshot: &Path) -> Command {
    let mut command = isolated(binary());
    command.args(["kafka-metadata-shell", "--snapshot"]).arg(snapshot);
    command
}

fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn replayed(mut shell: Command) -> String {
    printed(shell.stdin(File::open(data("input.txt")).unwrap()))
}

fn recording() -> String {
    fs::read_to_string(data("output.txt")).unwrap()
}

/// Kafka's shell does not wait until its loader has published the image, so it sometimes prints an earlier or empty one.
fn expect_from_kafka(expected: &str, read: impl Fn() -> String) {
    poll(&format!("Kafka's shell to print {expected:?}"), || Ok(read()), |actual| actual == expected).unwrap();
}

#[test]
fn the_metadata_shell_prints_the_same_as_kafkas() {
    assert_eq!(replayed(milena(&data("kafka.checkpoint"))), recording());
}

#[test]
#[ignore = "needs Apache Kafka"]
fn apache_kafka_has_the_same_metadata_shell() {
    let libs = Tool::KafkaShell.find().unwrap();
    let kafka = |snapshot: &Path| {
        let mut command = oracle::java(&libs, 256);
        command.args(["org.apache.kafka.shell.MetadataShell", "--snapshot"]).arg(snapshot);
        command
    };
    expect_from_kafka(&recording(), || replayed(kafka(&data("kafka.checkpoint"))));
    let mut server = server();
    run(&server, "topic create t -p 12 -c retention.ms=5");
    server.stop().unwrap();
    let segment = server.data_dir().join("__cluster_metadata-0/00000000000000000000.log");
    // Milena must have read the whole segment, or its output could match an earlier image of Kafka's.
    let last_offset = milena_records::batches(&fs::read(&segment).unwrap()).last().unwrap().unwrap().last_offset();
    let provenance = printed(milena(&segment).args(["cat", "/image/provenance"]));
    assert!(provenance.starts_with(&format!("offset {last_offset},")), "{provenance}");
    for line in [["tree", "/image"], ["find", "/"], ["cd", "/"]] {
        expect_from_kafka(&printed(milena(&segment).args(line)), || printed(kafka(&segment).args(line)));
    }
}

#[test]
fn secrets_are_hidden_and_default_quotas_are_shown() {
    let tree = printed(milena(&data("kafka.checkpoint")).args(["tree", "/image/{clientQuotas,configs,scram}"]));
    for text in ["password:\n    [hidden]\n", "storedKey=[hidden]", "user(<default>):\n  request_percentage:\n    12.5"]
    {
        assert!(tree.contains(text), "{text}: {tree}");
    }
}

#[test]
fn every_dump_has_secrets_only_with_the_flag() {
    let mut server = server();
    let settings = "listener.name.x.ssl.key.password=hunter1,plugin.login=hunter2,log.retention.ms=987654321";
    run(&server, &format!("kafka-configs {{at}} --alter --broker 1 --add-config {settings}"));
    run(&server, "kafka-configs {at} --alter --user eve --add-config SCRAM-SHA-256=[password=secret]");
    server.stop().unwrap();
    // The path of a copy does not show its kind.
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("00000000000000000000.log");
    fs::copy(server.data_dir().join("__cluster_metadata-0/00000000000000000000.log"), &copy).unwrap();

    for (line, hidden_keys) in [
        ("kafka-dump-log --files FILE --cluster-metadata-decoder FLAG", r#""serverKey":"[hidden]""#),
        ("log dump FILE --print-data-log FLAG", "payload: [hidden]"),
        ("kafka-metadata-shell FLAG --snapshot FILE tree /image", "serverKey=[hidden]"),
    ] {
        let dump = |flag| run(&server, &line.replace("FILE", copy.to_str().unwrap()).replace("FLAG", flag));
        let hidden = dump("");
        assert!(!hidden.contains("hunter") && hidden.contains(hidden_keys) && hidden.contains("987654321"), "{hidden}");

        let shown = dump("--show-secrets");
        assert!(shown.contains("hunter1") && shown.contains("hunter2") && !shown.contains("[hidden]"), "{shown}");
    }
}

#[test]
fn the_log_of_a_running_node_can_be_browsed() {
    let server = server();
    run(&server, "topic create t");
    let dir = server.data_dir().join("__cluster_metadata-0");
    for path in [dir.join("00000000000000000000.log"), dir] {
        assert_eq!(printed(milena(&path).args(["ls", "/image/topics/byName"])), "t\n");
    }
}

#[test]
fn a_damaged_or_incomplete_snapshot_is_an_error() {
    let whole = fs::read(data("kafka.checkpoint")).unwrap();
    let sizes = Vec::from_iter(milena_records::batches(&whole).map(|batch| batch.unwrap().size()));
    let without_footer = &whole[..whole.len() - sizes.last().unwrap()];
    let mut flipped = whole.clone();
    flipped[1000] ^= 1;
    let file = tempfile::NamedTempFile::new().unwrap();
    for bytes in [without_footer, &whole[sizes[0]..], &whole[..1000], &flipped, b"node.id=1", b""] {
        fs::write(&file, bytes).unwrap();
        let output = milena(file.path()).arg("ls").output().unwrap();
        let names_file = String::from_utf8_lossy(&output.stderr).contains(file.path().to_str().unwrap());
        assert!(output.status.code() == Some(1) && output.stdout.is_empty() && names_file, "{output:?}");
    }
}
