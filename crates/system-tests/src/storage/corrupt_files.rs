//! Compares how Milena and Apache Kafka handle each kind of corruption in each kind of file, after a clean shutdown and
//! after a kill. The outcomes are rows of `data/damage.tsv`, which gives a reason for each difference.
//! `cargo xtask regenerate --kafka` rewrites the table.

mod inspect;
mod rows;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::client::RawClient;
use milena_testkit::requests::{Produce, create_topic};
use milena_testkit::server::{Kind, Options};
use milena_testkit::wait::poll;
use milena_testkit::{cache, oracle, ready};
use serde_json::json;

use inspect::{Intact, RECORDS};
use rows::{After, Known, Row};

const TABLE: &str = "crates/system-tests/data/damage.tsv";
/// The table's outcome for a server that fails to start.
const START_FAILS: &str = "refuses";
/// Batches per segment, and per topic.
const BATCHES: i64 = 3;
const ALL_BATCHES: i64 = 12;
const HOUR: i64 = 60 * 60 * 1000;
/// How far in the future the last segment starts, so that a marker with the current time never rolls it.
const AHEAD: i64 = HOUR / 2;
/// The topic that is never damaged.
const UNTOUCHED: &str = "untouched";
/// A single round runs only every nth of the rows that need their own Kafka start.
const STRIDE: usize = 4;

/// Checks or updates the table. Returns the number of comparisons.
pub(crate) fn compare(options: &Options) -> Result<usize> {
    let libs = &oracle::jars()?;
    let path = cache::repository().join(TABLE);
    let mut known = rows::all(&fs::read_to_string(&path)?)?;
    let bases = Bases { full: Base::fill(options, &known)?, lean: Base::fill(options, &[])? };
    let update = milena_testkit::generated::is_regenerating();
    let all = update || super::rounds() > 1;
    let mut requested = 0;
    let mut wrong = Vec::new();
    for kind in [options.kind().clone(), Kind::Kafka(libs.to_owned())] {
        let is_kafka = matches!(kind, Kind::Kafka(_));
        let outcomes = bases.outcomes(&kind, &known, all || !is_kafka)?;
        for (at, outcome) in outcomes {
            let row = &mut known[at];
            let expected = if is_kafka { &mut row.kafka } else { &mut row.milena };
            requested += 1;
            if update {
                *expected = outcome;
            } else if *expected != outcome {
                wrong.push(format!("{}\n  {} now: {outcome}", row.line(), kind.name()));
            }
        }
        if update {
            let lines: Vec<_> = known.iter().map(Known::line).collect();
            fs::write(&path, format!("# file\tdamage\tafter\tApache Kafka\tMilena\twhy\n{}\n", lines.join("\n")))?;
        }
    }
    if wrong.is_empty() { Ok(requested) } else { bail!("{}", wrong.join("\n")) }
}

/// One directory for partition corruptions, and a smaller one, which loads faster, for all others.
struct Bases {
    full: Base,
    lean: Base,
}

impl Bases {
    /// The outcomes by row index. Partition rows share one server start, unless they would make it fail.
    fn outcomes(&self, kind: &Kind, known: &[Known], all: bool) -> Result<Vec<(usize, String)>> {
        let start_fails =
            |known: &Known| (if matches!(kind, Kind::Kafka(_)) { &known.kafka } else { &known.milena }) == START_FAILS;
        let mut outcomes = Vec::new();
        for (after, _) in After::ALL {
            let of_this = known.iter().enumerate().filter(|(_, known)| known.row.after == after);
            let (together, alone): (Vec<_>, Vec<_>) =
                of_this.partition(|(_, known)| known.row.is_of_a_partition() && !start_fails(known));
            let together: Vec<_> = together.into_iter().map(|(at, known)| (at, &known.row)).collect();
            self.full.together(kind, after, &together, &mut outcomes)?;
            for (number, (at, known)) in alone.into_iter().enumerate() {
                if all || number % STRIDE == 0 {
                    self.lean.together(kind, after, &[(at, &known.row)], &mut outcomes)?;
                }
            }
        }
        Ok(outcomes)
    }
}

/// A cleanly shut down directory with one topic per partition corruption.
struct Base {
    dir: tempfile::TempDir,
    /// By file and damage.
    topics: BTreeMap<(String, String), Intact>,
    untouched: Intact,
}

impl Base {
    fn fill(options: &Options, known: &[Known]) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("milena-damaged-").tempdir()?;
        let options = options.clone().dir(dir.path()).set("transaction.state.log.num.partitions", "1");
        // The newest snapshot must have every topic, because some rows destroy the metadata log.
        let mut server = options.set("metadata.log.max.record.bytes.between.snapshots", "1").start()?;
        let mut client = server.client()?;
        let now = super::now()?;
        let mut topics = BTreeMap::new();
        for known in known.iter().filter(|known| known.row.is_of_a_partition()) {
            let key = (known.row.file.clone(), known.row.damage.clone());
            if !topics.contains_key(&key) {
                let name = format!("t{}", topics.len());
                let intact = partition(&mut client, &name, now, key.0.ends_with("txnindex"))?;
                topics.insert(key, intact);
            }
        }
        let untouched = partition(&mut client, UNTOUCHED, now, false)?;
        server.stop()?;
        Ok(Self { dir, topics, untouched })
    }

    /// Runs these rows in one server start, and bisects them if it fails.
    fn together(
        &self,
        kind: &Kind,
        after: After,
        rows: &[(usize, &Row)],
        outcomes: &mut Vec<(usize, String)>,
    ) -> Result<()> {
        if rows.is_empty() {
            return Ok(());
        }
        let dir = tempfile::Builder::new().prefix("milena-damaged-").tempdir()?;
        let data = self.copy(dir.path(), after)?;
        for (_, row) in rows {
            row.apply(&data, &self.intact(row).topic)?;
        }
        // With the scrubber, an outcome would depend on when its row is read.
        match Options::new(kind.clone()).dir(dir.path()).set("milena.log.scrubber.bytes.per.second", "0").start() {
            Ok(server) => {
                let mut client = server.client()?;
                for (at, row) in rows {
                    let inspect = inspect::at(&mut client, self.intact(row));
                    outcomes.push((*at, inspect.unwrap_or_else(|error| format!("{error:#}"))));
                }
            }
            Err(error) if rows.len() == 1 => {
                let (at, row) = rows[0];
                let (text, name) = (format!("{error:#}"), row.name().trim_start_matches("newest"));
                let names_the_file =
                    matches!(kind, Kind::Kafka(_)) || text.contains(name) && !text.contains("panicked");
                outcomes.push((at, if names_the_file { START_FAILS.to_owned() } else { text }));
            }
            Err(_) => {
                let (first, second) = rows.split_at(rows.len() / 2);
                self.together(kind, after, first, outcomes)?;
                self.together(kind, after, second, outcomes)?;
            }
        }
        Ok(())
    }

    fn intact(&self, row: &Row) -> &Intact {
        self.topics.get(&(row.file.clone(), row.damage.clone())).unwrap_or(&self.untouched)
    }

    fn copy(&self, to: &Path, after: After) -> Result<PathBuf> {
        let data = to.join("data");
        super::copy(&self.dir.path().join("data"), &data)?;
        if after != After::Stop {
            fs::remove_file(data.join(".kafka_cleanshutdown"))?;
        }
        if after == After::Scan {
            fs::remove_file(data.join("recovery-point-offset-checkpoint"))?;
        }
        Ok(data)
    }
}

/// Creates a topic with four segments. If `transaction` is set, the last one ends with an aborted transaction.
fn partition(client: &mut RawClient, name: &str, now: i64, transaction: bool) -> Result<Intact> {
    create_topic(client, name, 1, &[("segment.ms", &HOUR.to_string())])?;
    ready::leader(client, name, [0])?;
    let batch = |number: i64| {
        let sequence = i32::try_from(number * RECORDS).unwrap_or(i32::MAX);
        let segments_to_come = ALL_BATCHES / BATCHES - 1 - number / BATCHES;
        let batch = Batch::of(RECORDS as usize, now + AHEAD - segments_to_come * 2 * HOUR);
        Batch { producer_id: 77, producer_epoch: 0, base_sequence: sequence, ..batch }.build()
    };
    for number in 0..ALL_BATCHES {
        produce(client, name, None, &batch(number))?;
    }
    if transaction {
        abort(client, name, now)?;
    }
    Ok(Intact {
        topic: name.to_owned(),
        batches: inspect::all(client, name)?,
        last: batch(ALL_BATCHES - 1),
        new: Batch::of(1, now).build(),
    })
}

fn produce(client: &mut RawClient, topic: &str, transactional_id: Option<&str>, batch: &[u8]) -> Result<()> {
    let response = Produce::new(topic, 0, batch).set("transactionalId", transactional_id).call(client, 12)?;
    ensure!(response["errorCode"] == 0, "{topic}: {response}");
    Ok(())
}

/// Writes a transaction and aborts it.
fn abort(client: &mut RawClient, topic: &str, now: i64) -> Result<()> {
    let init = json!({"transactionalId": topic, "transactionTimeoutMs": 60000, "producerId": -1, "producerEpoch": -1});
    let given = ready::producer(client, 4, &init)?;
    let producer_id = given["producerId"].as_i64().context("a producer id")?;
    let producer_epoch = i16::try_from(given["producerEpoch"].as_i64().context("an epoch")?)?;
    let batch = Batch::of(RECORDS as usize, now + AHEAD);
    let batch = Batch { attributes: 0x10, producer_id, producer_epoch, base_sequence: 0, ..batch };
    produce(client, topic, Some(topic), &batch.build())?;
    let end = json!({"transactionalId": topic, "producerId": producer_id, "producerEpoch": producer_epoch, "committed": false});
    let ended = client.call("EndTxn", 5, &end)?;
    if ended["errorCode"] != 0 {
        bail!("EndTxn: {ended}");
    }
    let end = (ALL_BATCHES + 1) * RECORDS + 1;
    poll("the marker", || inspect::fetch(client, topic, 0), |partition| partition["lastStableOffset"] == end).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_docs_give_the_reason_for_each_difference() {
        let read = |path| fs::read_to_string(cache::repository().join(path)).unwrap();
        let page = read("docs/reference/differences.md");
        for row in rows::all(&read(TABLE)).unwrap().iter().filter(|row| row.kafka != row.milena) {
            assert!(!row.reason.is_empty() && page.contains(&row.reason), "{}", row.line());
        }
    }
}
