use milena_io::{Fault, FaultKind, SimClock, SimDisk, StepKind};

use super::*;

const FLOOR: i64 = 2048;

fn reserve() -> (SimDisk, Reserve) {
    let disk = SimDisk::new(0);
    disk.create_dir("/d".as_ref()).unwrap();
    let env = Env::threaded(Arc::new(SimClock::new(0)), Arc::new(disk.clone()));
    (disk, Reserve::new(&env, "/d".as_ref()))
}

fn leave_free(disk: &SimDisk, bytes: u64) {
    disk.set_capacity("/d".as_ref(), disk.used_bytes("/d".as_ref()) + bytes);
}

#[test]
fn the_file_follows_the_floor_and_the_timer_releases_only_half() {
    let (disk, reserve) = reserve();
    for (free, floor, held) in [
        (4095, FLOOR, 0),
        (4096, FLOOR, 1024),
        (257, FLOOR, 1024),
        (256, FLOOR, 512),
        (0, FLOOR, 512),
        (4096, FLOOR, 1024),
        (4096, FLOOR / 4, 256),
        (4096, 0, 0),
    ] {
        leave_free(&disk, free);
        reserve.adjust(floor);
        assert_eq!(disk.used_bytes("/d".as_ref()), held, "{free} free, floor {floor}");
    }
    assert_eq!(disk.list("/d".as_ref()).unwrap(), []);
}

#[test]
fn writes_take_the_reserve_by_halves_until_it_is_gone() {
    let (disk, reserve) = reserve();
    reserve.adjust(FLOOR);
    let file = reserve.clone().into_disk().open("/d/log".as_ref(), OpenMode::Create).unwrap();
    let append = |bytes| {
        leave_free(&disk, 0);
        (file.write_at(&vec![1; bytes], file.len().unwrap()).is_ok(), reserve.held())
    };
    assert_eq!([1, 300, 129].map(append), [(true, 512), (true, 128), (false, 0)]);
}

#[test]
fn a_write_is_repeated_once_if_space_was_freed_after_it_failed() {
    for times in [1, 2] {
        let (disk, reserve) = reserve();
        reserve.adjust(FLOOR);
        let file = reserve.clone().into_disk().open("/d/log".as_ref(), OpenMode::Create).unwrap();
        disk.fail(Fault { kind: FaultKind::NoSpace, on: StepKind::Write, path_contains: "log".into(), times });
        assert_eq!((file.write_at(b"x", 0).is_ok(), reserve.held()), (times == 1, 1024));
    }
}

#[test]
fn without_reservations_each_half_is_written_and_fsynced_on_its_own() {
    let (disk, reserve) = reserve();
    let file = disk.open(&reserve.path(), OpenMode::Create).unwrap();
    for (held, halves) in [(0, 4), (512 << 10, 1)] {
        file.truncate(held).unwrap();
        let before = disk.trace().len();
        write_by_halves(&*file, 1 << 20).unwrap();

        let steps = disk.trace().split_off(before);
        let kinds = Vec::from_iter(steps.iter().map(|step| step.split_whitespace().nth(1).unwrap()));
        assert_eq!((kinds, reserve.held()), (["Write", "Sync"].repeat(halves), 1 << 20), "{held}");
    }
}
