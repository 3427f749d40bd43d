//! The data directories and buckets of all releases keep opening. Each format is an archive in `tests/data`, which the page
//! beside it describes. Never regenerate one; add another for a later release.

mod archive;
mod format_3;
mod format_4;
mod format_5;
mod secured;

use std::path::Path;

pub(super) use self::archive::copy_fixture;
use super::*;

fn free_address() -> String {
    format!("127.0.0.1:{}", milena_testkit::ports::free())
}

/// The committed values up to the end of the log, without their padding.
fn read(server: &Server, arguments: &str) -> String {
    let output =
        finish(command(server, &format!("consume {arguments} --from beginning --committed -e")).spawn().unwrap());
    assert!(output.status.success(), "{arguments}: {output:?}");

    Vec::from_iter(String::from_utf8_lossy(&output.stdout).split_whitespace()).join(" ")
}

fn server_on_copy_of(name: &str, dir: &Path) -> Server {
    copy_fixture(&format!("format-1/{name}"), &dir.join("data"));
    let options = Options::new(Kind::Milena(env!("CARGO_BIN_EXE_milena").into())).dir(dir);
    // Keep the fixture's committed offset from expiring as it ages.
    options.set("offsets.retention.minutes", "2000000000").start().unwrap()
}

#[test]
fn records_offsets_transactions_and_configs_of_the_first_release_are_served() {
    for name in ["stopped", "killed"] {
        let dir = tempfile::tempdir().unwrap();
        let server = server_on_copy_of(name, dir.path());
        let codecs = ["none", "gzip", "snappy", "lz4", "zstd"].into_iter();
        let written = codecs.flat_map(|codec| [1, 2].map(|number| format!("{codec}-{number}-{}\n", "a".repeat(32))));
        let written: Vec<String> = written.collect();
        assert_eq!(run(&server, "consume plain --from beginning -e"), written[1..].concat(), "{name}");
        assert_eq!(run(&server, "consume plain -g readers --from beginning -c 1"), written[5], "{name}");
        assert_eq!(run(&server, "consume txn --from beginning -e"), "committed\naborted\nlater\n", "{name}");
        assert!(run(&server, "kafka-transactions {at} list").contains("writer"), "{name}");
        produce(&server, "txn -X transactional.id=writer", "new\n");
        assert_eq!(run(&server, "consume txn --from beginning --committed -c 3"), "committed\nlater\nnew\n", "{name}");
        let topics = run(&server, "kafka-topics {at} --list --exclude-internal");
        assert_eq!(topics, "plain\ntxn\n", "{name}");
        assert!(run(&server, "kafka-topics {at} --describe --topic plain").contains("segment.ms=1000"), "{name}");
        let defaults = run(&server, "kafka-configs {at} --describe --entity-type brokers --entity-default");
        assert!(defaults.contains("log.cleaner.threads=2"), "{name}");
    }
}
