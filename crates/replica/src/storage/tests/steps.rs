//! Injects a disk failure or a full disk at each step of the broker's runtime file operations. The affected directory
//! goes offline or stays online, the others keep serving, and no acknowledged record is lost.

use milena_types::Offset;

use super::*;
use crate::partition::Deletion;
use crate::retention::delete_old_segments_or_log;

/// The operation under test, mostly on the partition in `/b`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Roll,
    Flush,
    Retention,
    DelayedDeletion,
    Checkpoints,
    DeleteRecords,
    Creation,
    PartitionDeletion,
}

const OPERATIONS: [Operation; 8] = [
    Operation::Roll,
    Operation::Flush,
    Operation::Retention,
    Operation::DelayedDeletion,
    Operation::Checkpoints,
    Operation::DeleteRecords,
    Operation::Creation,
    Operation::PartitionDeletion,
];

/// Timestamps this far apart fall into different segments.
const SEGMENT_MS: i64 = 100;

/// Appends a record to the partition in `/b` and returns whether it is acknowledged.
fn append(node: &Node, timestamp: i64) -> bool {
    let mut builder = BatchBuilder::new();
    builder.push(timestamp, None, Some(b"value"), &[]);
    let mut batch = builder.build().unwrap();
    node.partition(1).append_as_leader(&mut [&mut batch], &[], timestamp).is_ok()
}

/// Three directories, and a partition with five segments in the second.
fn prepared(operation: Operation, seed: u64) -> Node {
    let node = Node::with_seed(seed);
    // Disable background flushes.
    node.storage.flusher().stop();
    node.partition(1).set_settings(settings(&[("segment.ms", "100"), ("file.delete.delay.ms", "0")]));
    assert!((1..5).all(|at| append(&node, 2 * at * SEGMENT_MS)));
    assert_eq!(node.partition(1).log().segment_base_offsets().count(), 5);
    node.storage.sync_created();
    if operation == Operation::DelayedDeletion {
        perform(Operation::Retention, &node);
    }
    node
}

fn perform(operation: Operation, node: &Node) {
    let (storage, partition) = (&node.storage, node.partition(1));
    match operation {
        Operation::Roll => drop(append(node, 100 * SEGMENT_MS)),
        Operation::Flush => partition.flushes().flush_now(),
        Operation::Retention => {
            let _ = partition.advance_start(Offset(3), Deletion::Expired);
            delete_old_segments_or_log(&partition, storage);
        }
        Operation::DelayedDeletion => storage.delete_due(),
        Operation::Checkpoints => {
            Checkpoint::ALL.into_iter().for_each(|which| drop(storage.checkpoint(&node.replicas, which)))
        }
        Operation::DeleteRecords => {
            let _ = partition.advance_start(Offset(2), Deletion::Expired);
            let _ = storage.checkpoint(&node.replicas, Checkpoint::LogStart);
        }
        Operation::Creation => {
            drop(node.create("u", 0));
            storage.sync_created();
        }
        Operation::PartitionDeletion => {
            partition.retire();
            storage.delete_later(&partition);
            storage.delete_due();
        }
    }
}

/// Fails step number `at` of an operation. Returns false if it has fewer steps.
fn fail(operation: Operation, at: u64, kind: FaultKind) -> bool {
    let node = prepared(operation, at);
    let failing = node.disk.steps() + at;
    node.disk.fail_at(Some((failing, kind)));
    perform(operation, &node);
    node.disk.fail_at(None);
    let trace = node.disk.trace();
    let Some(step) = trace.get(failing as usize - 1) else { return false };
    let what = format!("{operation:?}, {kind:?} at {step}");
    let failed = DIRS.iter().position(|dir| step.contains(&format!(" {dir}"))).unwrap();
    let offline = node.offline();
    match kind {
        FaultKind::Io => assert_eq!(offline, [failed], "{what}"),
        FaultKind::NoSpace | FaultKind::OutOfFiles => assert_eq!(offline, [0; 0], "{what}"),
    }
    let end = node.partition(1).high_watermark();
    for index in (0..3).filter(|index| *index != 1 && !offline.contains(&(*index as usize))) {
        node.append(index).unwrap_or_else(|error| panic!("{what}: {error}"));
    }
    if operation == Operation::PartitionDeletion {
        return true;
    }
    if !offline.contains(&1) {
        let partition = node.partition(1);
        let found = partition.read(partition.log_start_offset().min(end - 1), 1 << 20, true, Isolation::Uncommitted);
        assert!(found.unwrap().is_some(), "{what}");
        // A failed fsync is final; a failed open is not.
        let should_run = append(&node, 1);
        assert!(should_run || (kind != FaultKind::OutOfFiles && partition.log().is_poisoned()), "{what}");
    }
    let end = node.partition(1).high_watermark();
    let Node { disk, storage, .. } = node;
    drop(storage);
    disk.kill_process();
    let storage = lock(&disk, &[]).unwrap();
    let (found, _) = open(&storage, &[(0, id(101)), (1, id(102)), (2, id(103))]);
    assert_eq!(found[1], (1, 1, end.0), "{what}");
    true
}

#[test]
fn a_failure_at_any_step_takes_its_directory_offline_and_a_full_disk_does_not() {
    for operation in OPERATIONS {
        for kind in [FaultKind::Io, FaultKind::NoSpace, FaultKind::OutOfFiles] {
            let steps = (1..).take_while(|at| fail(operation, *at, kind)).count();
            assert!(steps > 0, "{operation:?} has no steps");
        }
    }
}
