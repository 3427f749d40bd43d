//! Each kind of damage to each file of a data directory. Intact data is served, damage is logged with the file name,
//! and no potentially useful data is discarded.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use milena_testkit::batch::{Batch, Stored};
use milena_testkit::client::RawClient;
use serde_json::json;

use crate::common::requests::{create_topic, fetch, fetch_all, produce};
use crate::common::{Node, TempDir, copy, messages, start};

const LONG_AGO: i64 = 1_700_000_000_000;
/// Records per batch, batches per segment, and segments in the topic.
const RECORDS: i64 = 3;
const BATCHES: i64 = 3;
const SEGMENTS: i64 = 4;
const END: i64 = RECORDS * BATCHES * SEGMENTS;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Damage {
    Missing,
    Emptied,
    /// Truncated to half its length.
    Cut,
    /// Truncated to one batch.
    CutBehindOne,
    Zeroed,
    /// One bit of this byte is flipped.
    Flipped(usize),
}

const ALL: [Damage; 5] = [Damage::Missing, Damage::Emptied, Damage::Cut, Damage::Zeroed, Damage::Flipped(20)];

impl Damage {
    fn apply(self, file: &Path) {
        let mut bytes = std::fs::read(file).unwrap();
        match self {
            Self::Missing => return std::fs::remove_file(file).unwrap(),
            Self::Emptied => bytes.clear(),
            Self::Cut => bytes.truncate(bytes.len() / 2),
            Self::CutBehindOne => bytes.truncate(bytes.len() / BATCHES as usize),
            Self::Zeroed => bytes.fill(0),
            Self::Flipped(at) => {
                let at = at.min(bytes.len() - 1);
                bytes[at] ^= 1;
            }
        }
        std::fs::write(file, bytes).unwrap();
    }
}

/// A data directory after a clean shutdown, with `t` in four segments and one other topic.
struct IntactDirectory {
    dir: TempDir,
    /// The producer that wrote all of `t`, and when. The time matters because producer state expires.
    producer_id: i64,
    now: i64,
    batches: Vec<Vec<u8>>,
    other: Vec<u8>,
}

impl IntactDirectory {
    fn new() -> Self {
        messages::keep();
        let mut node = Node::start();
        let mut client = node.client();
        let response = client.call("InitProducerId", 4, &json!({"transactionalId": null, "transactionTimeoutMs": 1}));
        let producer_id = response.unwrap()["producerId"].as_i64().unwrap();
        create_topic(&mut client, "t", 1, &[("segment.ms", "1000")]);
        create_topic(&mut client, "other", 1, &[]);
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as i64;
        for number in 0..BATCHES * SEGMENTS {
            let response = produce(&mut client, "t", 0, &batch(producer_id, now, number).build());
            assert_eq!(response["baseOffset"], number * RECORDS, "{response}");
        }
        produce(&mut client, "other", 0, &Batch::of(5, LONG_AGO).build());
        let bytes = fetch_all(&mut client, "t", 0);
        let batches = Stored::split(&bytes).unwrap().iter().map(|batch| batch.bytes().to_vec()).collect();
        let other = fetch_all(&mut client, "other", 0);
        node.stop();
        Self { dir: node.copy(), producer_id, now, batches, other }
    }

    /// A copy of it, as after a crash unless `clean`.
    fn copy(&self, clean: bool) -> (TempDir, PathBuf) {
        let dir = TempDir::with_prefix("milena-damage-").unwrap();
        let data = dir.path().join("data");
        copy(&self.dir.path().join("data"), &data);
        if !clean {
            std::fs::remove_file(data.join(".kafka_cleanshutdown")).unwrap();
        }
        (dir, data)
    }

    /// Starts a broker on a copy with one damaged file, and collects the results.
    fn damaged(&self, file: &str, damage: Damage, clean: bool) -> Seen {
        let (_dir, data) = self.copy(clean);
        damage.apply(&data.join(file));
        let broker = match start(&data, "127.0.0.1:0", &[], true) {
            Ok(broker) => broker,
            Err(error) => return Seen { rejected: Some(error.to_string()), ..Seen::default() },
        };
        let mut client = RawClient::connect(broker.addresses().next().unwrap().1).unwrap();
        let mut seen = self.served(&mut client);
        seen.other = fetch_all(&mut client, "other", 0) == self.other;
        let last = batch(self.producer_id, self.now, BATCHES * SEGMENTS - 1);
        let [again, new] = [last, Batch::of(1, self.now)].map(|batch| produce(&mut client, "t", 0, &batch.build()));
        (seen.again, seen.new) = (again["baseOffset"].as_i64().unwrap(), new["baseOffset"].as_i64().unwrap());
        let read = fetch(&mut client, "t", 0, seen.new);
        let read = STANDARD.decode(read["records"].as_str().unwrap_or_default()).unwrap();
        assert_eq!(Stored::split(&read).unwrap()[0].base_offset(), seen.new, "{file} {damage:?} {clean}");
        broker.stop_blocking().unwrap();
        seen.listed = messages::about(&data);
        let names = std::fs::read_dir(data.join("t-0")).unwrap();
        let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        seen.kept = names.filter(|name| name.ends_with(".cut")).collect();
        seen.kept.sort_unstable();
        seen
    }

    /// Reads `t` from start to end, skipping unreadable batches.
    fn served(&self, client: &mut RawClient) -> Seen {
        let (mut seen, mut next) = (Seen::default(), 0);
        loop {
            let response = fetch(client, "t", 0, next);
            if response["errorCode"] == 1 {
                return seen;
            }
            let bytes = STANDARD.decode(response["records"].as_str().unwrap_or_default()).unwrap();
            let batches = Stored::split(&bytes).unwrap();
            if response["errorCode"] != 0 {
                seen.rejections.push((next, response["errorCode"].as_i64().unwrap()));
                next += RECORDS;
            } else if batches.is_empty() {
                return seen;
            }
            for batch in batches {
                let number = (batch.base_offset() / RECORDS) as usize;
                let whole = self.batches.get(number).is_some_and(|intact| intact == batch.bytes());
                if whole {
                    seen.intact.push(number as i64)
                } else {
                    seen.altered.push(number as i64)
                }
                next = batch.base_offset() + RECORDS;
            }
        }
    }
}

/// How a broker behaved on a damaged directory.
#[derive(Debug, Default)]
struct Seen {
    /// The error message, if startup failed.
    rejected: Option<String>,
    /// Numbers of the batches that were served intact, and of those served altered.
    intact: Vec<i64>,
    altered: Vec<i64>,
    /// Offsets that can't be read, with the error.
    rejections: Vec<(i64, i64)>,
    /// The other topic is intact.
    other: bool,
    /// Base offsets returned for a retry of the last batch and for a new batch.
    again: i64,
    new: i64,
    /// The broker's log messages about the directory.
    listed: Vec<String>,
    kept: Vec<String>,
}

impl Seen {
    fn is_whole(&self) -> bool {
        self.rejected.is_none() && self.other && self.new == END && self.again == END - RECORDS && self.has(0..12)
    }

    /// Whether exactly these batches are served, and none is altered.
    fn has(&self, batches: impl Iterator<Item = i64>) -> bool {
        self.altered.is_empty() && self.intact == batches.collect::<Vec<_>>()
    }

    fn tells(&self, words: &[&str]) -> bool {
        self.listed.iter().any(|line| words.iter().all(|word| line.contains(word)))
    }
}

/// A batch for `t`.
fn batch(producer_id: i64, now: i64, number: i64) -> Batch {
    let batch = Batch::of(RECORDS as usize, now + number / BATCHES * 2000);
    Batch { producer_id, producer_epoch: 0, base_sequence: (number * RECORDS) as i32, ..batch }
}

fn segment(number: i64, kind: &str) -> String {
    format!("t-0/{:020}{kind}", number * BATCHES * RECORDS)
}

#[test]
fn a_damaged_segment_is_logged_and_everything_else_is_served_after_a_clean_stop() {
    let intact = IntactDirectory::new();
    let size = intact.batches[0].len();
    // Damage, served batches of the second segment, offsets that fail, and the expected log message.
    let rows: [(Damage, &[i64], &[i64], &str); 9] = [
        (Damage::Missing, &[], &[], "from offset 9 to 18"),
        (Damage::Emptied, &[], &[], "from offset 9 to 18"),
        (Damage::CutBehindOne, &[3], &[], "from offset 12 to 18"),
        (Damage::Cut, &[3], &[12, 15], "corrupt at byte"),
        (Damage::Zeroed, &[], &[9, 12, 15], "corrupt at byte 0"),
        // The base offset, the length, the magic and a record of the second batch.
        (Damage::Flipped(size + 5), &[3, 5], &[12], "corrupt at byte"),
        (Damage::Flipped(size + 8), &[3, 5], &[12], "corrupt at byte"),
        (Damage::Flipped(size + 16), &[3, 5], &[12], "corrupt at byte"),
        (Damage::Flipped(size + 70), &[3, 5], &[12], "corrupt at byte"),
    ];
    for (damage, left, rejected, listed) in rows {
        let file = segment(1, ".log");
        let seen = intact.damaged(&file, damage, true);
        let rest = (0..3).chain(left.iter().copied()).chain(6..12);
        assert!(seen.has(rest) && seen.other, "{damage:?}: {seen:?}");
        assert_eq!(seen.rejections, rejected.iter().map(|at| (*at, 2)).collect::<Vec<_>>(), "{damage:?}");
        let named = if damage == Damage::Missing { segment(0, ".log") } else { file };
        assert!(seen.tells(&[listed, &named]), "{damage:?}: {:?}", seen.listed);
        assert_eq!((seen.new, seen.again), (END, END - RECORDS), "{damage:?}");
    }
}

#[test]
fn a_damaged_last_segment_is_logged_and_no_offset_is_reused_after_a_clean_stop() {
    let intact = IntactDirectory::new();
    let rows: [(Damage, &[i64], &[i64]); 5] = [
        (Damage::Missing, &[], &[27, 30, 33]),
        (Damage::Emptied, &[], &[27, 30, 33]),
        (Damage::CutBehindOne, &[9], &[30, 33]),
        (Damage::Cut, &[9], &[30, 33]),
        (Damage::Zeroed, &[], &[27, 30, 33]),
    ];
    for (damage, left, rejected) in rows {
        let seen = intact.damaged(&segment(3, ".log"), damage, true);
        assert!(seen.has((0..9).chain(left.iter().copied())) && seen.other, "{damage:?}: {seen:?}");
        assert_eq!(seen.rejections, rejected.iter().map(|at| (*at, 2)).collect::<Vec<_>>(), "{damage:?}");
        assert!(seen.tells(&[".log", "corrupt at byte"]), "{damage:?}: {:?}", seen.listed);
        assert_eq!((seen.new, seen.again), (END, END - RECORDS), "{damage:?}");
    }
}

#[test]
fn a_damaged_last_segment_is_truncated_after_a_crash_and_the_removed_bytes_are_kept() {
    let intact = IntactDirectory::new();
    let size = intact.batches[0].len();
    // Damage, remaining batches of the last segment, and the first offset of the preserved `.cut` file.
    let rows: [(Damage, i64, Option<i64>); 6] = [
        (Damage::Emptied, 0, None),
        (Damage::CutBehindOne, 1, None),
        (Damage::Cut, 1, None),
        (Damage::Zeroed, 0, None),
        (Damage::Flipped(size + 70), 1, Some(30)),
        (Damage::Flipped(2 * size + 70), 2, None),
    ];
    for (damage, left, kept) in rows {
        let seen = intact.damaged(&segment(3, ".log"), damage, false);
        assert!(seen.has(0..9 + left) && seen.other && seen.rejections.is_empty(), "{damage:?}: {seen:?}");
        assert_eq!(
            seen.kept,
            kept.map(|at| format!("{at:020}.log.1.cut")).into_iter().collect::<Vec<_>>(),
            "{damage:?}"
        );
        if !matches!(damage, Damage::Emptied | Damage::CutBehindOne) {
            let position = format!("position={}", left * size as i64);
            assert!(seen.tells(&[&segment(3, ".log"), &position]), "{damage:?}: {:?}", seen.listed);
        }
        assert!(seen.tells(&["records that were on disk are missing"]), "{damage:?}: {:?}", seen.listed);
    }
}

#[test]
fn damaged_indexes_and_snapshots_are_rebuilt_or_ignored() {
    let intact = IntactDirectory::new();
    for clean in [true, false] {
        for kind in [".index", ".timeindex", ".snapshot"] {
            for (number, damage) in [1, 3].iter().flat_map(|number| ALL.map(|damage| (*number, damage))) {
                let file = match kind {
                    ".snapshot" => segment(number + 1, kind),
                    _ => segment(number, kind),
                };
                let (_dir, data) = intact.copy(clean);
                if std::fs::metadata(data.join(&file)).unwrap().len() == 0 && matches!(damage, Damage::Flipped(_)) {
                    continue;
                }
                let seen = intact.damaged(&file, damage, clean);
                assert!(seen.is_whole(), "{file} {damage:?} {clean}: {seen:?}");
            }
        }
    }
}

#[test]
fn damaged_small_files_are_rewritten_or_named_in_the_startup_error() {
    let intact = IntactDirectory::new();
    // File, and whether startup survives each damage: missing, emptied, zeroed, truncated.
    let rows = [
        ("recovery-point-offset-checkpoint", [true; 4]),
        ("replication-offset-checkpoint", [true; 4]),
        ("log-start-offset-checkpoint", [true; 4]),
        ("t-0/leader-epoch-checkpoint", [true; 4]),
        ("t-0/partition.metadata", [true; 4]),
        ("meta.properties", [false; 4]),
    ];
    let damages = [Damage::Missing, Damage::Emptied, Damage::Zeroed, Damage::Cut];
    for (clean, (file, whole)) in [true, false].iter().flat_map(|clean| rows.map(|row| (*clean, row))) {
        for (damage, whole) in damages.into_iter().zip(whole) {
            let seen = intact.damaged(file, damage, clean);
            let named = seen.rejected.as_ref().is_some_and(|message| message.contains(file));
            assert!(if whole { seen.is_whole() } else { named }, "{file} {damage:?} {clean}: {seen:?}");
        }
    }
}

#[test]
fn a_log_start_offset_that_no_other_file_confirms_is_ignored_with_a_warning() {
    let intact = IntactDirectory::new();
    let (_dir, data) = intact.copy(true);
    std::fs::write(data.join("log-start-offset-checkpoint"), "0\n1\nt 0 9000\n").unwrap();
    start(&data, "127.0.0.1:0", &[], true).unwrap().stop_blocking().unwrap();
    let segments = (0..SEGMENTS).map(|number| std::fs::read(data.join(segment(number, ".log"))).unwrap());
    assert_eq!(segments.flatten().collect::<Vec<_>>(), intact.batches.concat());
    assert_eq!(std::fs::read_to_string(data.join("log-start-offset-checkpoint")).unwrap(), "0\n0\n");
    assert!(messages::about(&data).iter().any(|line| line.contains("t-0 has 9000, and other files confirm 0")));
}

#[test]
fn a_log_start_offset_beyond_the_log_deletes_nothing_permanently() {
    let intact = IntactDirectory::new();
    let (_dir, data) = intact.copy(true);
    for name in ["log-start-offset-checkpoint", "log-start-offset-checkpoint.copy"] {
        std::fs::write(data.join(name), "0\n1\nt 0 9000\n").unwrap();
    }
    let broker = start(&data, "127.0.0.1:0", &[], true).unwrap();
    let mut client = RawClient::connect(broker.addresses().next().unwrap().1).unwrap();
    let response = produce(&mut client, "t", 0, &Batch::of(1, LONG_AGO).build());
    assert_eq!(response["baseOffset"], 9000);
    broker.stop_blocking().unwrap();
    let kept = (0..SEGMENTS).map(|number| std::fs::read(data.join(segment(number, ".log.1.cut"))).unwrap());
    assert_eq!(kept.flatten().collect::<Vec<_>>(), intact.batches.concat());
    assert!(messages::about(&data).iter().any(|line| line.contains("below its start offset 9000")));
}
