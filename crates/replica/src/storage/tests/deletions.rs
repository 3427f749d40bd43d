//! When files are deleted, and which are not.

use std::time::Duration;

use milena_types::Condition;

use super::*;

const CUT: &str = "00000000000000000007.log.1.cut";

/// Partition 0 has a durable `*.cut` file of 9 bytes.
fn node(seed: u64) -> Node {
    let node = Node::with_seed(seed);
    node.storage.mover().stop_threads();
    node.write_file(Path::new("/a/t-0").join(CUT), 9);
    node.disk.sync_file_system(Path::new("/a")).unwrap();
    node
}

impl Node {
    /// Starts without any assigned replica, and deletes what is due.
    fn start_unassigned(disk: SimDisk, deleted_topics: &[Uuid]) -> Self {
        let storage = lock(&disk, &[]).unwrap();
        storage.note_deleted_topics(deleted_topics.iter().copied());
        open(&storage, &[]);
        storage.delete_due();
        Self { disk, storage, replicas: Replicas::default() }
    }

    fn reassign(&self) {
        self.storage.remove_replicas(&self.replicas, &[self.partition(0)]);
        self.storage.delete_due();
    }

    /// The stray that has the file, and is reported for it.
    fn stray(&self) -> PathBuf {
        let dir = self.positions().into_iter().find(|dir| dir.ends_with("-stray")).expect("a stray");
        assert_eq!(self.disk.used_bytes(&Path::new(&dir).join(CUT)), 9);
        assert_eq!(self.details(Condition::Kept), [format!("9 bytes in {dir}/*.cut")]);
        dir.into()
    }
}

#[test]
fn a_deletion_is_due_whatever_the_wall_clock_does() {
    let node = Node::new();
    node.write_file("/old", 1);
    let clock = Arc::new(SimClock::new(1 << 40));
    let env = Env::threaded(clock.clone(), Arc::new(node.disk.clone()));
    let storage = Storage::lock(&env, NODE, vec![("/".into(), Ok(id(101)))], Path::new("/")).unwrap();
    storage.remove_later(["/old".into()], 1000);
    let size_after = |now_ms| {
        clock.set_now_ms(now_ms);
        clock.advance(Duration::from_millis(500));
        storage.delete_due();
        node.disk.used_bytes(Path::new("/old"))
    };
    assert_eq!([1 << 41, 0].map(size_after), [1, 0]);
}

#[test]
fn a_reassignment_leaves_only_the_cut_files_which_are_reported_until_they_are_deleted() {
    let node = node(1);
    node.reassign();
    let left = node.disk.list(&node.stray()).unwrap();
    assert_eq!(Vec::from_iter(left.iter().map(|it| &it.name)), [CUT, "partition.metadata"]);

    // The replica returns, and leaves again.
    let node = Node::start(&node.stop(), id(101));
    node.reassign();
    node.storage.check_strays();
    node.disk.remove_dir_all(&node.stray()).unwrap();
    node.storage.check_strays();
    assert!(node.details(Condition::Kept).is_empty() && node.positions().is_empty());
}

#[test]
fn cut_files_survive_a_power_loss_at_any_step_of_a_reassignment() {
    for step in 0..30 {
        let node = node(step);
        node.disk.crash_at(Some(node.disk.steps() + step));
        node.reassign();
        node.disk.restart();
        Node::start_unassigned(node.disk.clone(), &[]).stray();
    }
}

#[test]
fn cut_files_survive_the_reassignment_of_a_replica_that_waits_for_space() {
    for topic_exists in [true, false] {
        let disk = node(1).disk;
        disk.kill_process();
        disk.remove_file(Path::new("/a/t-0/00000000000000000000.log")).unwrap();
        disk.fail(Fault {
            kind: FaultKind::NoSpace,
            on: StepKind::Create,
            path_contains: "/a/t-0/".into(),
            times: u64::MAX,
        });
        let node = Node::start(&disk, id(101));
        assert_eq!(node.details(Condition::DiskFull).len(), 1);
        node.storage.remove_unassigned(&image(topic("t", if topic_exists { 1 } else { 2 }, &[&[2]])));
        node.storage.delete_due();
        if topic_exists {
            node.stray();
        } else {
            assert!(node.positions().is_empty());
        }
    }
}

#[test]
fn a_future_replica_without_its_source_is_set_aside() {
    for has_wrong_id in [false, true] {
        let node = node(1);
        node.alter("/b");
        node.copy();
        let future = node.partition(0).log_move().future().unwrap().log().dir().to_owned();
        let disk = node.stop();
        disk.remove_dir_all(Path::new("/a/t-0")).unwrap();
        if has_wrong_id {
            milena_log::write_topic_id(&disk, &future, &id(2).to_string()).unwrap();
            Node::start(&disk, id(102)).stray();
        } else {
            Node::start_unassigned(disk, &[]).stray();
        }
    }
}

#[test]
fn a_full_truncation_leaves_the_cut_files() {
    let node = node(1);
    #[expect(clippy::disallowed_methods, reason = "no reason lets a leader skip offsets")]
    node.partition(0).log_mut().truncate_fully_and_start_at(Offset(100)).unwrap();
    let node = Node::start(&node.stop(), id(101));
    assert_eq!(node.disk.used_bytes(&Path::new("/a/t-0").join(CUT)), 9);
}

#[test]
fn deleting_a_topic_deletes_the_cut_files_of_its_replicas_and_no_stray() {
    let running = node(1);
    running.storage.delete_later(&running.partition(0));
    assert!(running.positions().is_empty());
    assert!(Node::start_unassigned(node(1).stop(), &[id(1)]).positions().is_empty());
    let reassigned = node(1);
    reassigned.reassign();
    Node::start_unassigned(reassigned.stop(), &[id(1)]).stray();
}
