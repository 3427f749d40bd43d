//! What is handed to the copier, and what is withheld.

use milena_io::{FileExt, OpenMode};
use milena_log::{DamageKind, EpochEntry, SegmentBuilder, SegmentExport, read_file};
use milena_types::LeaderEpoch;

use super::*;

#[test]
fn an_export_equals_the_intact_files_whatever_became_of_them() {
    run(|| {
        let node = Tiered::filled(0, &[]);
        node.raise_log_start(3).unwrap();
        let paths = [file(4, "index"), file(4, "timeindex"), file(4, "txnindex"), file(6, "snapshot")];
        let intact = paths.each_ref().map(|path| read_file(&node.disk, path).unwrap().unwrap());
        assert_eq!(node.export(2).unwrap().epochs, [EpochEntry { epoch: LeaderEpoch(1), start_offset: Offset(2) }]);
        assert_eq!(node.partition.log().flushed_to(), Offset(6));
        paths.iter().for_each(|path| node.disk.flip_bit(path, 7, 0));
        let export = node.export(4).unwrap();
        assert_eq!(
            [export.offset_index, export.time_index, export.txn_index.unwrap(), export.producer_snapshot],
            intact
        );
        assert_eq!(export.epoch_checkpoint, b"0\n2\n1 3\n2 4\n");
        assert_eq!(export.max_timestamp_ms, 12);
        assert_eq!(export.size, export.file.len().unwrap());
    });
}

#[test]
fn the_active_segment_an_open_transaction_and_a_follower_hold_the_copy_back() {
    run(|| {
        let node = Tiered::filled(0, &[]);
        assert!(matches!(node.export(6), Err(TieringError::NotReady)));
        node.begin_transaction(8);
        node.partition.log_mut().roll(0).unwrap();
        assert!(matches!(node.export(6), Err(TieringError::NotReady)));
        node.abort(8);
        node.export(6).unwrap();
        node.partition.apply_leadership(&led_by(2, 9, &[2])).unwrap();
        assert!(matches!(node.export(6), Err(TieringError::Superseded)));
    });
}

#[test]
fn a_damaged_segment_is_not_exported() {
    run(|| {
        let node = Tiered::filled(0, &[]);
        let size = node.export(2).unwrap().size;
        for byte in 0..size {
            node.disk.flip_bit(&file(2, "log"), byte, 0);
            assert!(matches!(node.export(2), Err(TieringError::Log(LogError::Corrupt { .. }))), "byte {byte}");
            node.disk.flip_bit(&file(2, "log"), byte, 0);
        }
        node.disk.open(&file(2, "log"), OpenMode::Write).unwrap().truncate(size / 2).unwrap();
        assert!(matches!(node.export(2), Err(TieringError::Log(LogError::Corrupt { .. }))));
        assert!(!node.storage.checks().take().is_empty());
        node.partition.log_mut().add_damage(Offset(3)..Offset(4), DamageKind::Missing);
        assert!(matches!(node.export(4), Err(TieringError::NotReady)));
        node.export(0).unwrap();
    });
}

#[test]
fn segments_that_are_built_in_memory_equal_the_exported_ones() {
    run(|| {
        let node = Tiered::filled(0, &[("index.interval.bytes", "4096")]);
        let files = |it: SegmentExport| {
            let indexes = [it.offset_index, it.time_index, it.producer_snapshot, it.epoch_checkpoint];
            (it.base_offset..it.end_offset, it.max_timestamp_ms, it.epochs, it.size, it.txn_index, indexes)
        };
        let mut builder = SegmentBuilder::default();
        for base in [0, 2, 4] {
            let export = node.export(base).unwrap();
            let bytes = export.file.read_all(u64::MAX).unwrap();
            milena_records::batches(&bytes).for_each(|batch| builder.push(&batch.unwrap()).unwrap());
            let file = |built| {
                assert_eq!(built, bytes);
                export.file.clone()
            };
            let (built, state) = builder.finish(0, file).unwrap();
            assert_eq!(files(built), files(export));
            builder = SegmentBuilder::after(&state);
        }
    });
}
