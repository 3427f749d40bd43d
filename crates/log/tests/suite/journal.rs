//! The journal under random operations, with a power loss at every step of each run and of its replay. Whatever was
//! durable must survive byte for byte, and nothing that was truncated may come back.

use std::path::Path;
use std::sync::Arc;

use milena_io::{Disk, Fault, FaultKind, FileExt, OpenMode, Rng, SimDisk, SimRng, StepKind};
use milena_log::{
    Group, JournalFile, JournalMark, Log, LogConfig, LogDirectory, LogError, Replayed, journal_files, replay,
};
use milena_testkit::rounds;
use milena_types::{LeaderEpoch, Offset};

use crate::common::{append, batch, dir, disk, names, open, open_at, placed, read_from};

const FILE_BYTES: u64 = 32 << 10;

fn root() -> &'static Path {
    Path::new("/data")
}

fn config() -> LogConfig {
    LogConfig { segment_bytes: 4096, ..LogConfig::default() }
}

/// One journal file and its marks, used as the broker's rounds use them.
pub(crate) struct Journal {
    file: JournalFile,
    mark: Option<JournalMark>,
    rng: SimRng,
    /// The syncs that took an entry.
    pub(crate) entries: usize,
    /// The size of the batches that were written since the file was last recycled.
    live_bytes: u64,
}

impl Journal {
    pub(crate) fn new(disk: &SimDisk) -> Self {
        Self::numbered(disk, 0)
    }

    fn numbered(disk: &SimDisk, number: u64) -> Self {
        let file = JournalFile::create(disk, root(), number, FILE_BYTES, 7).unwrap();
        Self { file, mark: None, rng: SimRng::new(0), entries: 0, live_bytes: 0 }
    }

    /// Makes the log durable, with an entry if that is possible.
    pub(crate) fn sync(&mut self, log: &mut Log) -> Result<(), LogError> {
        let fits = |bytes: usize| (bytes + Group::MAX_OVERHEAD) as u64 <= self.file.free_bytes();
        let Some(entry) = log.begin_entry().filter(|entry| fits(entry.batch_bytes())) else {
            log.create_tag(|| self.rng.next_u64())?;
            let sync = log.begin_sync()?;
            sync.sync()?;
            log.synced(&sync);
            return Ok(());
        };

        let mut group = Group::new(FILE_BYTES as usize);
        group.add(&entry).map_err(|source| LogError::Io { operation: "reading", path: dir(), source })?;
        self.mark = Some(entry.mark());
        self.live_bytes += entry.batch_bytes() as u64;
        self.file.write(&mut group)?;
        log.journaled(&entry);
        self.entries += 1;
        Ok(())
    }

    fn recycle_if_free(&mut self, log: &Log) -> Result<(), LogError> {
        if self.mark.take_if(|mark| !log.needs_journal(*mark)).is_some() {
            self.file.recycle(self.rng.next_u64())?;
            self.live_bytes = 0;
        }
        Ok(())
    }
}

pub(crate) fn replay_on(disk: &SimDisk) -> Result<Replayed, LogError> {
    replay(&LogDirectory::unlocked(Arc::new(disk.clone()), root()), u64::MAX)
}

/// The batches that a run has written, each with one record.
#[derive(Default)]
struct Model {
    batches: Vec<Vec<u8>>,
    /// The number of leading batches that must survive.
    durable: usize,
    entries: usize,
    live_bytes: u64,
}

/// Runs a seed's operations until they end or the disk fails.
fn run(disk: &SimDisk, seed: u64, config: &LogConfig, crash_after: Option<u64>) -> Model {
    let mut log = open(disk, config, true, 0).0;
    let mut journal = Journal::new(disk);
    let mut model = Model::default();
    let mut rng = SimRng::new(seed);
    disk.crash_at(crash_after.map(|steps| disk.steps() + steps));

    let mut operate = |number: i64| -> Result<(), LogError> {
        match rng.below(12) {
            0 => log.flush(),
            1 | 2 => journal.recycle_if_free(&log),
            3 => {
                let end = model.batches.len().saturating_sub(rng.below(4) as usize);
                model.durable = model.durable.min(end);
                log.truncate_to(Offset(end as i64))?;
                model.batches.truncate(end);
                Ok(())
            }
            kind => {
                let mut bytes = batch(1, rng.below(900) as usize, number);
                model.batches.push(placed(log.log_end_offset().0, 0, bytes.clone()));
                log.append(&mut [&mut bytes], &[], LeaderEpoch(0), 0)?;
                if kind > 4 {
                    journal.sync(&mut log)?;
                    assert_eq!(log.durable_to(), log.log_end_offset(), "seed {seed}");
                    model.durable = model.batches.len();
                }
                Ok(())
            }
        }
    };
    _ = (0..24).try_for_each(&mut operate);
    Model { entries: journal.entries, live_bytes: journal.live_bytes, ..model }
}

#[test]
fn what_was_durable_survives_a_power_loss_at_every_step() {
    let mut entries = 0;
    for seed in 0..12 * rounds() {
        let config = LogConfig { preallocate: seed % 3 == 0, ..config() };
        let whole = disk(seed);
        entries += run(&whole, seed, &config, None).entries;

        for step in 1..whole.steps() {
            let disk = disk(seed * 1000 + step);
            let model = run(&disk, seed, &config, Some(step));
            disk.restart();

            // The replay is cut short too.
            disk.crash_at(Some(disk.steps() + 1 + step % 12));
            if let Ok(replayed) = replay_on(&disk) {
                assert_eq!(replayed.damage, [], "seed {seed}, step {step}");
                assert!(replayed.bytes <= model.live_bytes, "seed {seed}, step {step}: an earlier use is replayed");
            }
            disk.restart();
            replay_on(&disk).unwrap();
            assert_eq!(journal_files(&disk, root()).unwrap(), []);
            disk.restart();

            let log = open(&disk, &config, false, 0).0;
            let end = log.log_end_offset().0 as usize;
            assert!((model.durable..=model.batches.len()).contains(&end), "seed {seed}, step {step}: it ends at {end}");
            assert!(read_from(&log, 0, 999) == model.batches[..end].concat(), "seed {seed}, step {step}");
        }
    }
    assert!(entries > 50, "{entries} entries");
}

/// A log whose first batch is synced in place, and whose next three are in a group each. The segment has lost those.
fn crashed() -> (SimDisk, Vec<u8>) {
    let disk = disk(0);
    let mut log = open(&disk, &config(), true, 0).0;
    let mut journal = Journal::new(&disk);
    for number in 0..4 {
        append(&mut log, batch(1, 100, number));
        journal.sync(&mut log).unwrap();
    }
    assert_eq!(journal.entries, 3);

    let written = read_from(&log, 0, 999);
    disk.kill_process();
    segment(&disk).truncate(written.len() as u64 / 4).unwrap();
    (disk, written)
}

fn segment(disk: &SimDisk) -> Arc<dyn milena_io::File> {
    disk.open(&dir().join("00000000000000000000.log"), OpenMode::Write).unwrap()
}

#[test]
fn nothing_is_replayed_over_the_records_of_a_program_that_knows_no_journal() {
    let (disk, written) = crashed();
    for name in names(&disk).iter().filter(|name| name.ends_with(".deleted")) {
        disk.remove_file(&dir().join(name)).unwrap();
    }
    let foreign = placed(1, 0, batch(2, 30, 9));
    segment(&disk).write_at(&foreign, written.len() as u64 / 4).unwrap();

    let replayed = replay_on(&disk).unwrap();
    assert_eq!((replayed.bytes, Vec::from_iter(replayed.untagged)), (0, vec!["t-0".to_owned()]));
    assert_eq!(read_from(&open(&disk, &config(), false, 0).0, 1, 999), foreign);
}

#[test]
fn an_invalid_group_is_damage_unless_it_is_the_last() {
    let path = root().join(".milena-journal-0");
    for (block, damage, batches) in [(0, Some(0..4096), 3), (2, Some(8192..12288), 2), (3, None, 2)] {
        let (disk, written) = crashed();
        disk.flip_bit(&path, block * 4096, 0);
        let replayed = replay_on(&disk).unwrap();
        assert_eq!(replayed.damage, Vec::from_iter(damage.map(|range| (path.clone(), range))), "block {block}");
        assert_eq!(replayed.bytes, batches * written.len() as u64 / 4, "block {block}");
    }
}

#[test]
fn a_recycled_file_has_no_entries_and_keeps_only_the_bytes_of_its_last_use() {
    let disk = disk(0);
    let mut log = open(&disk, &config(), true, 0).0;
    let mut journal = Journal::new(&disk);
    let used_blocks = [4, 1].map(|groups| {
        for number in 0..groups {
            append(&mut log, batch(1, 100, number));
            journal.sync(&mut log).unwrap();
        }
        log.flush().unwrap();
        journal.recycle_if_free(&log).unwrap();
        let bytes = disk.read_durable(&root().join(".milena-journal-0")).unwrap();
        bytes.chunks(4096).filter(|block| block.iter().any(|byte| *byte != 0)).count()
    });

    assert_eq!(used_blocks, [4, 2]);
    assert_eq!(replay_on(&disk).unwrap().bytes, 0);
}

#[test]
fn a_partition_without_space_waits_and_the_journal_stays() {
    let (disk, written) = crashed();
    disk.fail(Fault { kind: FaultKind::NoSpace, on: StepKind::Write, path_contains: "t-0".into(), times: 1 });
    assert_eq!(Vec::from_iter(replay_on(&disk).unwrap().waiting), ["t-0"]);

    assert!(replay_on(&disk).unwrap().waiting.is_empty());
    assert_eq!(read_from(&open(&disk, &config(), false, 0).0, 0, 999), written);
}

#[test]
fn a_replay_that_still_waits_leaves_the_new_tag_of_an_open_log() {
    let (disk, _) = crashed();
    let mut waiting = open_at(&disk, &root().join("t-1"), &config(), true, 0).0;
    let mut journal = Journal::numbered(&disk, 1);
    for number in 0..2 {
        append(&mut waiting, batch(1, 100, number));
        journal.sync(&mut waiting).unwrap();
    }
    disk.fail(Fault { kind: FaultKind::NoSpace, on: StepKind::Write, path_contains: "t-1".into(), times: 2 });
    assert_eq!(Vec::from_iter(replay_on(&disk).unwrap().waiting), ["t-1"]);

    let mut log = open(&disk, &config(), false, 0).0;
    log.create_tag(|| 1).unwrap();
    assert_eq!(Vec::from_iter(replay_on(&disk).unwrap().waiting), ["t-1"]);
    assert!(disk.metadata(&dir().join("journal-0000000000000001-0.deleted")).unwrap().is_some());
}

#[test]
fn a_flush_restores_a_tag_that_was_removed_for_its_suffix() {
    let disk = disk(0);
    let mut log = open(&disk, &config(), true, 0).0;
    let mut journal = Journal::new(&disk);
    log.create_tag(|| 1).unwrap();
    append(&mut log, batch(1, 100, 0));
    journal.sync(&mut log).unwrap();
    disk.remove_file(&dir().join("journal-0000000000000001-0.deleted")).unwrap();
    log.flush().unwrap();

    for number in 1..3 {
        append(&mut log, batch(1, 100, number));
        journal.sync(&mut log).unwrap();
    }
    disk.restart();
    assert_eq!((journal.entries, replay_on(&disk).unwrap().logs), (1, 1));
}

#[test]
fn a_log_whose_flush_has_failed_needs_its_entries() {
    let disk = disk(0);
    let mut log = open(&disk, &config(), true, 0).0;
    let mut journal = Journal::new(&disk);
    for number in 0..2 {
        append(&mut log, batch(1, 100, number));
        journal.sync(&mut log).unwrap();
    }
    let written = read_from(&log, 0, 999);
    disk.fail(Fault { kind: FaultKind::Io, on: StepKind::Sync, path_contains: ".log".into(), times: 1 });
    log.flush().unwrap_err();
    assert!(log.needs_journal(journal.mark.unwrap()));

    // The page cache still has the batch, and no longer counts it as unwritten.
    disk.kill_process();
    replay_on(&disk).unwrap();
    assert_eq!(disk.read_durable(&dir().join("00000000000000000000.log")), Some(written));
}

#[test]
fn the_batches_of_a_failed_fsync_are_written_again_after_a_restart() {
    let disk = disk(0);
    let mut log = open(&disk, &config(), true, 0).0;
    append(&mut log, batch(1, 100, 0));
    log.flush().unwrap();
    append(&mut log, batch(1, 100, 1));
    let written = read_from(&log, 0, 999);
    disk.fail(Fault { kind: FaultKind::NoSpace, on: StepKind::Sync, path_contains: ".log".into(), times: 1 });
    log.flush().unwrap_err();

    disk.kill_process();
    let mut log = open(&disk, &config(), false, 1).0;
    log.rewrite_from(log.flushed_to()).unwrap();
    log.flush().unwrap();
    assert_eq!(disk.read_durable(&dir().join("00000000000000000000.log")), Some(written));
}
