//! A metadata log that Apache Kafka wrote can be read and continued, and yields the same state as in Kafka.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::{Disk, FileExt, OpenMode, SimDisk};
use milena_metadata::{ConfigResource, Image, ImageBuilder, LeaderRecoveryState, Provenance};
use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionEpoch};

use crate::common::{DIR, open, topics};

const SNAPSHOT: &str = "00000000000000000169-0000000004.checkpoint";

/// Kafka's directory, without the files in `omitted`.
fn kafka_directory(omitted: &[&str]) -> Arc<dyn Disk> {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
    let dir = Path::new(DIR).join("__cluster_metadata-0");
    disk.create_dir_all(&dir).unwrap();
    let source = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/kafka"));
    for entry in std::fs::read_dir(source).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let name = name.strip_suffix(".gz").unwrap();
        if omitted.contains(&name) {
            continue;
        }
        let mut bytes = Vec::new();
        let file = std::fs::File::open(entry.path()).unwrap();
        flate2::read::GzDecoder::new(file).read_to_end(&mut bytes).unwrap();
        disk.open(&dir.join(name), OpenMode::Create).unwrap().write_at(&bytes, 0).unwrap();
    }
    disk
}

#[test]
fn the_image_holds_all_of_kafkas_records() {
    let disk = kafka_directory(&[]);
    let log = open(&disk, Path::new(DIR)).unwrap();
    let image = log.image();
    let expected = [("t-after", 1), ("t-conf", 2), ("t-multi", 3)].map(|(name, count)| (name.to_owned(), count));
    assert_eq!(topics(&log), expected);
    let partition = image.topics().get("t-multi").unwrap().partition(2).unwrap();
    assert_eq!(
        (partition.leader, partition.leader_epoch, partition.partition_epoch),
        (None, LeaderEpoch(7), PartitionEpoch(9))
    );
    assert_eq!((&partition.isr[..], &partition.eligible_leader_replicas[..]), (&[][..], &[BrokerId(1)][..]));
    assert_eq!(partition.leader_recovery_state, LeaderRecoveryState::Recovering);
    let configs = image.configs();
    assert_eq!(configs.topic("t-conf").unwrap().get("retention.ms").map(String::as_str), Some("1000"));
    assert_eq!(configs.topic("t-multi").unwrap().get("cleanup.policy").map(String::as_str), Some("compact"));
    assert_eq!(configs.topic("t-gone"), None);
    assert_eq!(configs.value(&ConfigResource::default_broker(), "log.retention.ms"), Some("99999999"));
    assert_eq!(image.next_producer_id(), 1000);
    assert_eq!(image.client_quotas().iter().count(), 1);
    assert_eq!(image.acls().iter().map(|(_, acl)| &*acl.principal).collect::<Vec<_>>(), ["User:alice"]);
    let scram: Vec<_> = image.scram().iter().map(|(mechanism, user, _)| (mechanism, user)).collect();
    assert_eq!(scram, [(1, "alice"), (2, "carol")]);
    let registered = image.cluster().broker(BrokerId(1)).unwrap();
    assert_eq!(
        (registered.epoch, registered.fenced, registered.in_controlled_shutdown),
        (BrokerEpoch(153), true, true)
    );
    assert_eq!(image.features().iter().count(), 6);
    // One more epoch, and its leader change.
    assert_eq!((log.epoch().0, log.end_offset().0), (5, 181));
}

#[test]
fn kafkas_snapshot_and_kafkas_log_yield_the_same_image() {
    let with = open(&kafka_directory(&[]), Path::new(DIR)).unwrap();
    let without = open(&kafka_directory(&[SNAPSHOT]), Path::new(DIR)).unwrap();
    assert_eq!(*with.image(), rebuilt(without.image(), with.image().provenance()));
}

/// Rebuilds an image from its own records.
fn rebuilt(image: &Image, provenance: Provenance) -> Image {
    let mut builder = ImageBuilder::new(&Image::default());
    image.records().for_each(|r| builder.replay(&r.record).unwrap());
    builder.finish(provenance).unwrap().0
}

#[test]
fn a_lost_quorum_state_and_epoch_checkpoint_are_recreated() {
    let disk = kafka_directory(&["quorum-state", "leader-epoch-checkpoint", "partition.metadata"]);
    let log = open(&disk, Path::new(DIR)).unwrap();
    assert_eq!(log.epoch().0, 5);
}

/// Opening corrupted files always returns, with a log or with an error.
#[test]
fn corrupt_files_never_panic() {
    let names = ["00000000000000000000.log", SNAPSHOT, "00000000000000000000-0000000000.checkpoint", "quorum-state"];
    let mut rng = milena_io::SimRng::new(42);
    for round in 0..400 {
        let disk = kafka_directory(&[]);
        let path = Path::new(DIR).join("__cluster_metadata-0").join(names[round % names.len()]);
        let file = disk.open(&path, OpenMode::Write).unwrap();
        let mut bytes = file.read_all(1 << 20).unwrap();
        for _ in 0..=milena_io::Rng::below(&mut rng, 4) {
            let at = milena_io::Rng::below(&mut rng, bytes.len() as u64) as usize;
            match milena_io::Rng::below(&mut rng, 4) {
                0 => bytes[at] ^= 1 << milena_io::Rng::below(&mut rng, 8),
                1 => bytes.truncate(at.max(1)),
                2 => bytes.extend_from_within(at..),
                _ => bytes[at] = 0xff,
            }
        }
        // With repaired checksums, the corrupt batches reach the record decoders.
        if round % 3 == 0 {
            repair_checksums(&mut bytes);
        }
        file.truncate(0).unwrap();
        file.write_at(&bytes, 0).unwrap();
        let _ = open(&disk, Path::new(DIR));
    }
}

fn repair_checksums(mut bytes: &mut [u8]) {
    while let Ok((mut batch, rest)) = milena_records::BatchMut::split_first(bytes) {
        batch.update_crc();
        bytes = rest;
    }
}
