//! Apache Kafka and Milena take turns on one set of directories, and each is stopped or killed. Every record, log start
//! offset, producer, open transaction, committed offset and consumer group member must survive the handover.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use milena_testkit::batch::Batch;
use milena_testkit::oracle;
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::wait::poll;

use super::dump::DumpTools;
use crate::tools::java;

/// Number of server runs per round.
const HOPS: u64 = 4;
const SEPARATOR: &str = "---\n";
/// Bytes of a producer snapshot before its entries, and of each of them.
const SNAPSHOT_HEADER: usize = 10;
const SNAPSHOT_ENTRY: usize = 46;
const DIRECTORIES: [&str; 2] = ["data", "data-b"];

/// Runs the handovers twice, so that each server is stopped in one pass and killed in the other.
pub(crate) fn run(milena: &Path) -> Result<usize> {
    let libs = &oracle::jars()?;
    let mut both = DumpTools::start(milena, libs)?;
    let mut checked = 0;
    for first_is_killed in [false, true] {
        let dir = tempfile::Builder::new().prefix("milena-hops-").tempdir()?;
        let mut relay =
            Handover { milena, libs, dir: dir.path().to_owned(), expected: String::new(), offset: 0, checked: 0 };
        let mut killed = first_is_killed;
        for number in 0..HOPS * super::rounds() {
            let hop = relay.hop(number, killed, &mut both);
            if let Err(error) = hop {
                let kept = dir.keep();
                let end = if killed { "killed" } else { "stopped" };
                return Err(
                    error.context(format!("run {number}, which is to be {end}; the directory is {}", kept.display()))
                );
            }
            killed = !killed;
        }
        checked += relay.checked;
    }
    Ok(checked + both.compared())
}

struct Handover<'r> {
    milena: &'r Path,
    libs: &'r Path,
    dir: PathBuf,
    /// The records and offsets that the previous server reported.
    expected: String,
    /// The offset of the idempotent producer's last batch.
    offset: i64,
    checked: usize,
}

impl Handover<'_> {
    /// Starts one server, checks the previous server's data, adds to it, and stops or kills the server.
    fn hop(&mut self, number: u64, kill: bool, both: &mut DumpTools<'_>) -> Result<()> {
        let is_kafka = number.is_multiple_of(2);
        let mut server = self.server(is_kafka)?;
        self.producer(&server, number)?;
        let printed = self.read_and_modify(&server, number, is_kafka)?;
        let (found, expected) = printed.split_once(SEPARATOR).context("no rule")?;
        if number > 0 {
            differ(self.expected.lines().collect(), found.lines().collect())?;
            self.checked += self.expected.lines().count();
        }
        expected.clone_into(&mut self.expected);
        if kill {
            server.kill()?;
        } else {
            server.stop()?;
        }
        self.open_transaction_is_in_snapshots()?;
        for data in self.data() {
            let run_output = java::run_output(Command::new(self.milena).args(["log", "verify"]).arg(&data))?;
            if run_output.code != 0 {
                bail!(
                    "milena log verify {} exited with {}: {}{}",
                    data.display(),
                    run_output.code,
                    run_output.out,
                    run_output.err
                );
            }
            self.checked += 1;
            if number == HOPS - 1 {
                both.directory(&data).context("Milena's files")?;
            }
        }
        Ok(())
    }

    fn data(&self) -> [PathBuf; DIRECTORIES.len()] {
        DIRECTORIES.map(|name| self.dir.join(name))
    }

    fn server(&self, is_kafka: bool) -> Result<Server> {
        let kind = if is_kafka { Kind::Kafka(self.libs.to_owned()) } else { Kind::Milena(self.milena.to_owned()) };
        let dirs = self.data().map(|dir| dir.display().to_string()).join(",");
        Options::new(kind)
            .dir(&self.dir)
            .set("log.dirs", &dirs)
            .set("metadata.log.max.record.bytes.between.snapshots", "2000")
            .set("log.cleaner.backoff.ms", "500")
            .set("log.flush.start.offset.checkpoint.interval.ms", "500")
            .set("offsets.topic.num.partitions", "5")
            // Long sessions keep departed members in the group for the next server.
            .set("group.consumer.max.session.timeout.ms", "1800000")
            .set("group.consumer.session.timeout.ms", "1800000")
            .set("group.consumer.min.heartbeat.interval.ms", "200")
            .set("group.consumer.heartbeat.interval.ms", "200")
            .set("transaction.state.log.num.partitions", "5")
            .start()
    }

    /// Returns the current state, then `SEPARATOR`, then the state after more writes.
    fn read_and_modify(&self, server: &Server, number: u64, is_kafka: bool) -> Result<String> {
        let mut commands = if number == 0 { vec![] } else { vec!["read", "committed", "groups"] };
        commands.push("rule");
        if number == 0 {
            commands.push("create");
        }
        commands.extend(["write", "transactions", "open", "classic", "simple", "consumer", "member"]);
        if is_kafka {
            commands.push("share");
        }
        commands.extend(["delete", "read", "committed", "groups"]);
        let base = (super::now()? - 3_600_000).to_string();
        let below = 30 * (number + 1);
        let (bootstrap, round) = (server.addr().to_string(), number.to_string());
        let printed = java::files(self.libs, &[&commands.join(","), &bootstrap, &base, &round, &below.to_string()])?;
        self.start_offset_is_written(&format!("deleted 0 {below}"))?;
        Ok(printed)
    }

    /// Checks that the producer with the open transaction is in its partition's newest snapshot, which the next server
    /// loads.
    fn open_transaction_is_in_snapshots(&mut self) -> Result<()> {
        let mut dirs = self.data().into_iter().map(|data| data.join("unfinished-0"));
        let dir = dirs.find(|dir| dir.is_dir()).context("no directory has unfinished-0")?;
        let newest = super::listed(&dir)?.into_iter().rfind(|file| super::has_suffix(file, "snapshot"));
        let newest = newest.context("unfinished-0 has no snapshot")?;
        let bytes = fs::read(&newest)?;
        let entries = bytes.get(SNAPSHOT_HEADER..).unwrap_or_default().chunks_exact(SNAPSHOT_ENTRY);
        // The first offset of the open transaction is an entry's last field, negative without one.
        let is_open = |entry: &[u8]| entry[SNAPSHOT_ENTRY - 8] < 0x80;
        if entries.clone().filter(|entry| is_open(entry)).count() != 1 {
            bail!("{} must have one open transaction among {} producers", newest.display(), entries.len());
        }
        self.checked += 1;
        Ok(())
    }

    /// Waits for the checkpoint, because a killed Kafka loses a log start offset that is not checkpointed yet.
    fn start_offset_is_written(&self, line: &str) -> Result<()> {
        let read = |data: PathBuf| fs::read_to_string(data.join("log-start-offset-checkpoint")).unwrap_or_default();
        let has_line = |text: &String| text.lines().any(|known| known == line);
        poll(&format!("the checkpoint {line}"), || Ok(self.data().map(read).concat()), has_line).map(drop)
    }

    /// Checks a producer that outlives the servers: its previous batch is detected as a duplicate, and the next
    /// sequence is accepted.
    fn producer(&mut self, server: &Server, number: u64) -> Result<()> {
        let mut client = server.client()?;
        let batch = |number: u64| -> Result<Vec<u8>> {
            let base_sequence = i32::try_from(10 * number)?;
            Ok(Batch { producer_id: 77, producer_epoch: 0, base_sequence, ..Batch::of(10, super::now()?) }.build())
        };
        match number.checked_sub(1) {
            None => super::create(&mut client, super::TOPIC, 1)?,
            Some(last) => {
                let again = super::produce(&mut client, 0, &batch(last)?)?;
                if again != self.offset {
                    bail!("the duplicate of the batch at offset {} is at {again}", self.offset);
                }
            }
        }
        self.offset = super::produce(&mut client, 0, &batch(number)?)?;
        self.checked += 1;
        Ok(())
    }
}

fn differ(expected: Vec<&str>, found: Vec<&str>) -> Result<()> {
    let without = |lines: &[&str], others: &[&str]| -> Vec<String> {
        lines.iter().filter(|line| !others.contains(line)).map(|line| (*line).to_owned()).collect()
    };
    let (lost, new) = (without(&expected, &found), without(&found, &expected));
    if lost.is_empty() && new.is_empty() {
        return Ok(());
    }
    bail!("the previous server returned:\n{}\nthis server returns:\n{}", lost.join("\n"), new.join("\n"))
}
