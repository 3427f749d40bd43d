//! Each check finds an anomaly that is planted on the disks of a healthy cluster.

use std::path::Path;

use milena_io::{Disk, FileExt, OpenMode};
use milena_sim::run;

use crate::accidents::drills::Layout;
use crate::accidents::files::content;
use crate::accidents::writes::PLAIN;
use crate::accidents::{Accidents, BROKERS};

fn on_cluster(test: impl FnOnce(&mut Accidents<'_>) + Send) {
    run(0, |sim| test(&mut Accidents::start_attended(sim, 0, Layout::Separate, false)));
}

/// Writes a record after a fork, which may therefore leave the log. Returns its offset.
fn write_after_fork(cluster: &mut Accidents<'_>) -> i64 {
    cluster.oracle.allow_fork(cluster.sim, PLAIN);
    cluster.require("a topic takes a write", async |writer| writer.write_to(&[PLAIN.to_owned()]).await);
    cluster.writer.ledger.borrow().acknowledged(PLAIN).last().unwrap().offset.unwrap()
}

#[test]
#[should_panic(expected = "replicas in sync differ")]
fn another_record_at_the_same_offset_is_found() {
    on_cluster(|cluster| {
        let offset = write_after_fork(cluster);
        let replica = &cluster.oracle.scan(cluster.sim)[PLAIN][BROKERS[1]];
        let [first, .., last] = &replica.batches[..] else { unreachable!() };
        let disk = cluster.sim.disk(BROKERS[1]);
        let mut forged = content(disk, &replica.segments[first.segment])[first.bytes.clone()].to_vec();
        forged[..8].copy_from_slice(&offset.to_be_bytes());
        let segment = disk.open(&replica.segments[last.segment], OpenMode::Write).unwrap();
        segment.write_at(&forged, last.bytes.start as u64).unwrap();
        cluster.check();
    });
}

#[test]
fn a_record_that_leaves_a_forked_log_must_be_in_a_cut_file() {
    on_cluster(|cluster| {
        write_after_fork(cluster);
        let loss = |cluster: &Accidents<'_>| cluster.find_loss(&cluster.oracle.scan(cluster.sim));
        let mut cut_files = Vec::new();
        for (node, replica) in &cluster.oracle.scan(cluster.sim)[PLAIN] {
            let disk = cluster.sim.disk(node);
            let last = replica.batches.last().unwrap();
            let segment = &replica.segments[last.segment];
            let cut = segment.with_extension("log.1.cut");
            disk.open(&cut, OpenMode::Create)
                .unwrap()
                .write_at(&content(disk, segment)[last.bytes.clone()], 0)
                .unwrap();
            disk.open(segment, OpenMode::Write).unwrap().truncate(last.bytes.start as u64).unwrap();
            cut_files.push((disk, cut));
        }
        for (disk, cut) in cut_files {
            assert_eq!(loss(cluster), None);
            disk.remove_file(&cut).unwrap();
        }
        assert!(loss(cluster).is_some_and(|loss| loss.starts_with("last copy destroyed")));
    });
}

#[test]
#[should_panic(expected = "removed from node-2 without a reason")]
fn a_record_that_leaves_only_one_replica_is_found() {
    on_cluster(|cluster| {
        let replica = &cluster.oracle.scan(cluster.sim)[PLAIN][BROKERS[1]];
        cluster.sim.disk(BROKERS[1]).remove_file(&replica.segments[0]).unwrap();
        cluster.check_departures();
    });
}

#[test]
#[should_panic(expected = "neither served nor kept")]
fn a_record_that_is_stored_but_hidden_is_found() {
    on_cluster(|cluster| {
        let offset = write_after_fork(cluster);
        cluster.oracle.excused.extend(cluster.writer.ledger.borrow().acknowledged(PLAIN).map(|write| write.id));
        // Unknown to the ledger.
        cluster.require("records are deleted", async move |writer| {
            let partition = milena_client::TopicPartition::new(PLAIN, 0);
            writer.client.admin().delete_records(vec![(partition, offset)]).await.remove(0).1
        });
        cluster.check_responses(PLAIN);
    });
}

#[test]
#[should_panic(expected = "background work has filled the disk")]
fn a_copy_that_fills_a_disk_is_found() {
    on_cluster(|cluster| {
        cluster.limit_disks(false);
        let disk = cluster.sim.disk(BROKERS[0]);
        let path = Path::new("/data/copy");
        disk.open(path, OpenMode::Create).unwrap().write_at(&vec![0; 2 << 20], 0).unwrap_err();
        disk.remove_file(path).unwrap();
        cluster.check();
    });
}
