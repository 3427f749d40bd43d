//! Compares `kafka-storage` with Kafka's tool. `kafka_storage.txt` has the standard output and exit codes of
//! `kafka.tools.StorageTool` from Apache Kafka 4.4.0, run from top to bottom with these settings. `DIR` replaces the
//! directory and `ID` its id.

use crate::{binary, isolated};

const KAFKA_OUTPUT: &str = include_str!("kafka_storage.txt");
const SETTINGS: &str = "\
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
controller.quorum.bootstrap.servers=localhost:9093
log.dirs=DIR/data
";

#[test]
fn kafka_storage_prints_the_same_as_kafkas_tool() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_str().expect("UTF-8");
    std::fs::write(dir.path().join("server.properties"), SETTINGS.replace("DIR", path)).expect("the file is written");
    let mut actual = String::new();
    for line in KAFKA_OUTPUT.lines().filter_map(|line| line.strip_prefix("$ ")) {
        let mut command = isolated(binary());
        let output =
            command.current_dir(path).arg("kafka-storage").args(line.split(' ')).output().expect("milena runs");
        let text = String::from_utf8_lossy(&output.stdout).replace(path, "DIR");
        actual += &format!("$ {line}\n{text}[exit code {}]\n", output.status.code().unwrap_or(-1));
    }
    let id = regex_lite::Regex::new(r"directory\.id=[\w-]{22}").expect("a valid regex");
    assert_eq!(id.replace_all(&actual, "directory.id=ID"), KAFKA_OUTPUT);
}
