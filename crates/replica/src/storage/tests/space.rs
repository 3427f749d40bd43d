//! The measure of free space, and the reservations of background work.

use milena_io::{FileExt, OpenMode};
use milena_types::Condition;

use super::*;
use crate::space::Work;

const FLOOR: u64 = 8000;

impl Node {
    /// Resizes the volume at `root`, which is how another process's files appear.
    pub(super) fn leave_free(&self, root: &str, bytes: u64) {
        self.disk.set_capacity(Path::new(root), self.disk.used_bytes(Path::new(root)) + bytes);
    }

    pub(super) fn write_file(&self, path: impl AsRef<Path>, bytes: u64) {
        self.disk.open(path.as_ref(), OpenMode::CreateNew).unwrap().write_at(&vec![1; bytes as usize], 0).unwrap();
    }

    pub(super) fn details(&self, condition: Condition) -> Vec<String> {
        self.storage
            .conditions()
            .list()
            .into_iter()
            .filter(|it| it.condition == condition)
            .map(|it| it.detail)
            .collect()
    }
}

fn node(root: &str, free: u64) -> Node {
    let node = Node::new();
    node.storage.mover().stop_threads();
    node.storage.set_min_free_bytes(FLOOR as i64);
    node.leave_free(root, free);
    node
}

#[test]
fn the_default_floor_follows_the_size_of_the_volume() {
    for (setting, total, floor) in [
        (-1, 20_000, Some(1000)),
        (-1, 1 << 40, Some(512 << 20)),
        (7, 1 << 40, Some(7)),
        (0, 20_000, None),
        (7, 0, None),
    ] {
        let node = Node::new();
        node.storage.set_min_free_bytes(setting);
        node.disk.set_capacity(Path::new("/a"), total);
        assert_eq!(node.storage.directories()[0].free_space().map(|it| it.floor), floor);
        let spent = node.partition(0).space().reserve(Work::Repair, u64::MAX).and_then(|mut it| it.spend(1));
        assert_eq!(spent.is_ok(), floor.is_none());
    }
}

#[test]
fn writes_are_counted_between_readings() {
    let node = node("/", 50_000);
    let free = || node.storage.directories()[0].free_space().unwrap().free;
    assert_eq!(free(), 50_000);
    node.leave_free("/", 30_000);
    node.write_file("/b/one", FLOOR / 8);
    assert_eq!(free(), 49_000);
    node.write_file("/b/two", 1);
    assert_eq!(free(), 28_999);
    node.leave_free("/", 10_000);
    node.storage.refresh_space(&node.replicas);
    assert_eq!(free(), 10_000);
}

#[test]
fn each_kind_of_work_leaves_its_margin() {
    use Work::{Compaction, Copy, Cut, Move, Repair};
    for (work, margin) in [(Repair, 32_000), (Copy, 32_000), (Move, 32_000), (Cut, 8000), (Compaction, 4000)] {
        let node = node("/a", margin + 100);
        let fits = |bytes| node.partition(0).space().reserve(work, bytes).is_ok();
        assert_eq!([101, 100].map(fits), [false, true], "{work:?}");
        node.leave_free("/a", 0);
        assert_eq!([1, 0].map(fits), [false, true], "{work:?}");
    }
}

#[test]
fn directories_share_reservations_only_on_one_volume() {
    for roots in [["/", "/"], ["/a", "/b"]] {
        let node = node(roots[0], 4 * FLOOR + 100);
        node.leave_free(roots[1], 4 * FLOOR + 100);
        let fits = |bytes| node.partition(1).space().reserve(Work::Repair, bytes).is_ok();
        let mut held = node.partition(0).space().reserve(Work::Repair, 60).unwrap();
        held.spend(10).unwrap();
        node.write_file("/a/written", 10);
        assert_eq!([40, 41].map(fits), [true, roots[0] != roots[1]]);
        drop(held);
        assert!(fits(90));
    }
}

#[test]
fn work_stops_when_others_use_its_space_and_not_for_an_old_reading() {
    let node = node("/a", 4 * FLOOR + 100);
    let mut held = node.partition(0).space().reserve(Work::Repair, 100).unwrap();
    node.write_file("/b/elsewhere", 50);
    held.spend(1).unwrap();
    node.append(0).unwrap();
    held.spend(1).unwrap_err();
    assert!(node.partition(0).has_condition(Condition::AwaitsSpace));
}

#[test]
fn the_condition_lasts_while_any_work_of_a_hosted_replica_waits() {
    let node = node("/a", 100);
    let partition = node.partition(0);
    assert!(partition.space().reserve(Work::Repair, 5).is_err() && partition.space().reserve(Work::Cut, 6).is_err());
    partition.space().end_wait(Work::Cut);
    node.storage.refresh_space(&node.replicas);
    let detail = "a repair needs 5 bytes and must leave 32000 free, but 100 are available in /a";
    assert_eq!(node.details(Condition::AwaitsSpace), [detail]);
    assert!(partition.space().reserve(Work::Repair, 0).is_ok() && node.storage.conditions().list().is_empty());

    node.storage.remove_replicas(&node.replicas, &[Arc::clone(&partition)]);
    assert!(partition.space().reserve(Work::Repair, 5).is_err());
    node.storage.refresh_space(&node.replicas);
    assert!(node.storage.conditions().list().is_empty());
}

#[test]
fn a_move_copies_nothing_until_its_records_and_cut_files_fit() {
    let node = node("/b", FLOOR);
    node.append_offsets(20);
    node.write_file("/a/t-0/00000000000000000007.log.1.cut", 500);
    node.partition(0).repair().check_kept_files();
    node.alter("/b");
    let needed = 4 * FLOOR + node.partition(0).log().size() + 500;
    node.leave_free("/b", needed - 1);
    node.copy();
    assert_eq!(node.partition(0).log_move().future().unwrap().log().size(), 0);
    assert!(node.details(Condition::AwaitsSpace)[0].ends_with("in /b"));
    assert!(!node.partition(0).log_move().is_being_copied(), "compaction goes on");

    // The indexes and the leader epochs take a few bytes.
    node.leave_free("/b", needed + 100);
    node.copy();
    assert!(node.partition(0).log_move().is_being_copied());
    node.finish();
    assert_eq!(node.positions(), ["/b/t-0"]);
    assert!(node.details(Condition::AwaitsSpace).is_empty());
}

#[test]
fn a_cancelled_move_ends_its_wait_and_releases_its_space() {
    for spare in [0, 1000] {
        let node = node("/b", FLOOR);
        node.alter("/b");
        node.leave_free("/b", 4 * FLOOR + spare);
        let future = node.partition(0).log_move().future().unwrap();
        assert_eq!(node.partition(0).log_move().reserve_remaining(&future).is_ok(), spare > 0);
        let fits = || node.partition(1).space().reserve(Work::Repair, spare).is_ok();
        assert_eq!(fits(), spare == 0);
        node.alter("/a");
        assert!(fits() && node.details(Condition::AwaitsSpace).is_empty());
    }
}

#[test]
fn a_producer_stops_at_the_floor_without_a_timer_and_only_on_its_volume() {
    for roots in [["/", "/"], ["/a", "/b"]] {
        let node = node(roots[0], 3 * FLOOR);
        node.leave_free(roots[1], 3 * FLOOR);
        while node.append(0).is_ok() {}
        let free = node.disk.space(Path::new("/a")).unwrap().usable;
        assert!((FLOOR..FLOOR + 100).contains(&free), "{free}");
        assert_eq!((node.append(1).is_ok(), node.offline()), (roots[0] != roots[1], vec![]));
        node.leave_free(roots[0], FLOOR + FLOOR / 8);
        node.append(0).unwrap();
    }
}

#[test]
fn without_a_floor_a_producer_takes_the_last_bytes() {
    let node = node("/a", 1000);
    node.append(0).unwrap_err();
    node.storage.set_min_free_bytes(0);
    while node.append(0).is_ok() {}
    assert_eq!(node.disk.overflows().len(), 1);
    assert!(!node.storage.directories()[0].is_full());
}

#[test]
fn a_leader_that_a_foreign_file_surprises_fails_its_directory_only_without_a_floor() {
    for floor in [FLOOR, 0] {
        let node = node("/b", 10 * FLOOR);
        node.storage.set_min_free_bytes(floor as i64);
        node.partition(1).apply_leadership(&led_by(1, 9, &[1, 2])).unwrap();
        node.append(1).unwrap();
        node.leave_free("/b", 0);
        node.append(1).unwrap_err();
        let directory = &node.storage.directories()[1];
        assert_eq!((directory.is_full(), directory.is_offline()), (floor > 0, floor == 0));
    }
}

#[test]
fn a_new_replica_avoids_a_full_directory_and_leaves_half_the_floor() {
    let apart = node("/a", FLOOR - 1);
    apart.storage.refresh_space(&apart.replicas);
    assert_eq!(apart.create("new", 0).unwrap().directory().index(), 1);
    let together = node("/", FLOOR / 2);
    together.create("new", 0).unwrap();
    assert!(together.create("new", 1).unwrap_err().is_disk_full());
}

#[test]
fn deleted_files_skip_their_delay_only_near_the_floor() {
    let node = node("/a", 2 * FLOOR + 1);
    let files = ["/a/old", "/b/old"].map(PathBuf::from);
    files.iter().for_each(|file| node.write_file(file, 1));
    node.storage.remove_later(files.clone(), 60_000);
    for (free, left) in [(2 * FLOOR, [1, 1]), (2 * FLOOR - 1, [0, 1])] {
        node.leave_free("/a", free);
        node.storage.refresh_space(&node.replicas);
        node.storage.delete_due();
        assert_eq!(files.each_ref().map(|file| node.disk.used_bytes(file)), left);
    }
}

#[test]
fn a_coordinator_stays_in_a_full_directory_down_to_half_the_floor() {
    let node = node("/", 2 * FLOOR);
    let offsets = node.create("__consumer_offsets", 0).unwrap();
    for (free, lacks) in [(FLOOR, [false, false]), (FLOOR / 2, [true, false]), (FLOOR / 2 - 1, [true, true])] {
        node.leave_free("/", free);
        node.storage.refresh_space(&node.replicas);
        assert_eq!([&*node.partition(0), &offsets].map(|it| it.space().lacks_space_to_lead()), lacks, "{free}");
    }
}

#[test]
fn startup_recreates_a_missing_partition_below_the_floor() {
    let storage = lock(&Node::new().stop(), &[]).unwrap();
    storage.set_min_free_bytes(i64::MAX);
    assert_eq!(open(&storage, &[(3, id(101))]).0, [(3, 0, 0)]);
}
