//! Opening the metadata log after a kill, a power failure or corruption.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::{Disk, FileExt, OpenMode, SimDisk};
use milena_quorum::{MetadataLog, MetadataLogOptions, QuorumError};
use milena_records::{BatchBuilder, batches};
use milena_types::{BrokerId, Offset};

use crate::common::{
    DIR, NOW, QuorumMode, commit, file, format, log_options, open, producer_ids, reopen, sim, topic, topics, uuid,
};

/// Every file below a directory with its content.
fn files(disk: &Arc<dyn Disk>, dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in disk.list(dir).unwrap() {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            all.extend(files(disk, &path));
        } else {
            let content = disk.open(&path, OpenMode::Read).unwrap().read_all(1 << 30).unwrap();
            all.insert(path, content);
        }
    }
    all
}

/// A log as a killed Apache Kafka leaves it: its last batch is torn, an index has its full length, a snapshot is half
/// written and another one half deleted.
fn left_by_a_kill(mode: QuorumMode) -> Arc<dyn Disk> {
    let (_, disk) = sim(mode);
    let mut log = reopen(&disk);
    commit(&mut log, &topic("a", uuid(1), 3), NOW).unwrap();
    drop(log);
    let dir = Path::new(DIR).join("__cluster_metadata-0");
    let write = |name: &str, bytes: &[u8]| {
        let file = disk.open(&dir.join(name), OpenMode::Create).unwrap();
        file.write_at(bytes, file.len().unwrap()).unwrap();
    };
    let batch = file(&disk, "00000000000000000000.log")[..91].to_vec();
    write("00000000000000000000.log", &batch[..50]);
    write("00000000000000000000.timeindex", &[0; 4096]);
    write("00000000000000000012-0000000001.checkpoint.part", b"half");
    write("00000000000000000011-0000000001.checkpoint.deleted", b"half");
    disk
}

#[test]
fn a_failed_start_changes_no_file() {
    for mode in [QuorumMode::StaticVoters, QuorumMode::Standalone] {
        let disk = left_by_a_kill(mode);
        let before = files(&disk, Path::new(DIR));
        assert!(!milena_quorum::holds_no_metadata(&*disk, Path::new(DIR)).unwrap());
        let mut options = log_options(Path::new(DIR));
        let voter_id = options.directory_id;
        match mode {
            QuorumMode::StaticVoters => {
                options.static_voters = MetadataLogOptions::static_voter_ids([2, 3].map(BrokerId));
            }
            // A directory id other than the voter's.
            _ => options.directory_id = uuid(99),
        }
        let error = MetadataLog::open(disk.clone(), options, NOW).unwrap_err();
        assert!(matches!(error, QuorumError::NotAVoter { node_id: BrokerId(1), .. }), "{error}");
        let names_id = error.to_string().contains(&format!("directory.id={voter_id} in {DIR}/meta.properties"));
        assert_eq!(names_id, !matches!(mode, QuorumMode::StaticVoters), "{error}");
        assert!(files(&disk, Path::new(DIR)) == before, "a file was changed");
        // The correct node starts, truncates the torn tail and removes the leftover files.
        assert_eq!(topics(&reopen(&disk)), [("a".to_owned(), 3)]);
        let names = files(&disk, Path::new(DIR)).into_keys().map(|path| path.display().to_string());
        assert_eq!(names.filter(|name| name.ends_with(".part") || name.ends_with(".deleted")).count(), 0);
    }
}

#[test]
fn a_start_with_unreadable_files_changes_no_file() {
    fn unknown_election_version(disk: &Arc<dyn Disk>, dir: &Path) {
        let state = disk.open(&dir.join("quorum-state"), OpenMode::Write).unwrap();
        state.write_at(b"9}", state.len().unwrap() - 2).unwrap();
    }
    fn append_garbage(disk: &Arc<dyn Disk>, dir: &Path) {
        let log = disk.open(&dir.join("00000000000000000000.log"), OpenMode::Write).unwrap();
        let valid_len = log.len().unwrap() - 50;
        let mut batch = BatchBuilder::new();
        batch.push(0, None, Some(b"nonsense"), &[]);
        let mut bytes = batch.build().unwrap();
        bytes[..8].copy_from_slice(&15_i64.to_be_bytes());
        log.truncate(valid_len).unwrap();
        log.write_at(&[&bytes[..], &bytes[..50]].concat(), valid_len).unwrap();
    }
    type Corrupt = fn(&Arc<dyn Disk>, &Path);
    for corrupt in [unknown_election_version as Corrupt, append_garbage] {
        let disk = left_by_a_kill(QuorumMode::StaticVoters);
        corrupt(&disk, &Path::new(DIR).join("__cluster_metadata-0"));
        let before = files(&disk, Path::new(DIR));
        let error = open(&disk, Path::new(DIR)).unwrap_err();
        assert!(matches!(error, QuorumError::QuorumState { .. } | QuorumError::Batch { .. }), "{error}");
        assert!(files(&disk, Path::new(DIR)) == before, "a file was changed: {error}");
    }
}

#[test]
fn a_failed_start_creates_no_log() {
    let (_, disk) = sim(QuorumMode::StaticVoters);
    disk.remove_dir_all(&Path::new(DIR).join("__cluster_metadata-0")).unwrap();
    let before = files(&disk, Path::new(DIR));
    let mut options = log_options(Path::new(DIR));
    options.static_voters = Default::default();
    assert!(MetadataLog::open(disk.clone(), options, NOW).is_err());
    assert!(files(&disk, Path::new(DIR)) == before);
    assert!(disk.metadata(&Path::new(DIR).join("__cluster_metadata-0")).unwrap().is_none());
}

#[test]
fn a_flipped_bit_in_the_middle_stops_the_start_and_changes_nothing() {
    let (sim, disk) = sim(QuorumMode::StaticVoters);
    let mut log = reopen(&disk);
    commit(&mut log, &topic("a", uuid(1), 3), NOW).unwrap();
    commit(&mut log, &topic("b", uuid(2), 3), NOW).unwrap();
    drop(log);
    let before = file(&disk, "00000000000000000000.log");
    let sizes: Vec<u64> = batches(&before).map(|b| b.unwrap().size() as u64).collect();
    let path = Path::new(DIR).join("__cluster_metadata-0/00000000000000000000.log");
    let third = sizes[0] + sizes[1];
    // Corrupt a record byte, the length and the base offset: each gives a different kind of bad batch.
    for byte in [70, 11, 1] {
        sim.flip_bit(&path, third + byte, 4);
        let corrupt = file(&disk, "00000000000000000000.log");
        match open(&disk, Path::new(DIR)).unwrap_err() {
            QuorumError::Corrupt { position, offset, .. } => assert_eq!((position, offset), (third, Offset(10))),
            error => panic!("{error}"),
        }
        assert_eq!(file(&disk, "00000000000000000000.log"), corrupt);
        sim.flip_bit(&path, third + byte, 4);
    }
    // Corruption in the last batch is indistinguishable from a torn write.
    sim.flip_bit(&path, third + sizes[2] + 70, 4);
    assert_eq!(topics(&reopen(&disk)), [("a".to_owned(), 3)]);
}

/// One run: open, create topics, snapshot, shut down. Counts the acknowledged topics in `acknowledged`.
fn run(disk: &Arc<dyn Disk>, acknowledged: &mut usize) -> Result<(), QuorumError> {
    let mut log = open(disk, Path::new(DIR))?;
    for next_producer_id in [1000, 2000, 3000] {
        commit(&mut log, &[producer_ids(1, next_producer_id)], NOW)?;
    }
    for round in 0..3_u64 {
        let n = *acknowledged as u64;
        commit(&mut log, &topic(&format!("t{n}"), uuid(n), 2), NOW)?;
        *acknowledged += 1;
        if round == 1 {
            log.snapshot(NOW)?;
        }
    }
    commit(&mut log, &[producer_ids(1, 4000)], NOW)?;
    commit(&mut log, &[producer_ids(1, 5000)], NOW)?;
    log.close()
}

/// After a power failure at any step, the log reopens with every acknowledged topic intact.
#[test]
fn nothing_acknowledged_is_lost_by_a_crash_at_any_step() {
    for step in 1.. {
        let sim = SimDisk::new(step);
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        format(&disk, Path::new(DIR), QuorumMode::StaticVoters, None);
        let mut acknowledged = 0;
        // The second run starts from the files that the first one left.
        sim.crash_at(Some(sim.steps() + step));
        let mut finished = run(&disk, &mut acknowledged).is_ok();
        if !sim.has_crashed() {
            finished = run(&disk, &mut acknowledged).is_ok();
        }
        if !sim.has_crashed() {
            assert!(finished && step > 100, "{step} crash points");
            break;
        }
        sim.crash_at(None);
        sim.restart();
        let log = open(&disk, Path::new(DIR)).unwrap_or_else(|e| panic!("crash at step {step}: {e}"));
        let found = topics(&log);
        assert!(found.len() >= acknowledged, "crash at step {step}: {found:?}, acknowledged {acknowledged}");
        assert!(found.iter().all(|(_, partitions)| *partitions == 2), "crash at step {step}: {found:?}");
        drop(log);
        assert_eq!(topics(&reopen(&disk)), found, "crash at step {step}");
    }
}
