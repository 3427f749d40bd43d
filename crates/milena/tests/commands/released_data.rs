//! The data directories and buckets of all releases keep opening. Each format is an archive in `tests/data`, which the page
//! beside it describes. Never regenerate one; add another for a later release.

mod archive;
mod format_3;
mod format_4;
mod format_5;
mod format_6;
mod secured;

use std::fs;
use std::path::Path;

use milena_records::BatchMut;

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

/// Edits the metadata log, because `mirror alter --from` would also replace the released credentials.
fn replace_stored_address(log_dir: &Path, stored: &str, address: &str) {
    assert_eq!(address.len(), stored.len(), "the records must keep their sizes");
    let segment = log_dir.join("__cluster_metadata-0/00000000000000000000.log");
    let mut bytes = fs::read(&segment).unwrap();

    for start in 0..bytes.len() {
        if bytes[start..].starts_with(stored.as_bytes()) {
            bytes[start..start + address.len()].copy_from_slice(address.as_bytes());
        }
    }

    let mut remaining = bytes.as_mut_slice();
    while !remaining.is_empty() {
        let (mut batch, rest) = BatchMut::split_first(remaining).unwrap();
        batch.update_crc();
        remaining = rest;
    }

    fs::write(segment, bytes).unwrap();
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
        assert_eq!(
            run(&server, "consume txn --from beginning -e --uncommitted"),
            "committed\naborted\nlater\n",
            "{name}"
        );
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
