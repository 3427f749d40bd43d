//! Compaction on a disk that has space for only some of the new segments.

use super::*;

/// A host that grants only small reservations, and checks that the writes stay within them.
struct Scarce<'d> {
    host: Free<'d>,
    max_bytes: u64,
    reserved: u64,
}

impl CleanerHost for Scarce<'_> {
    fn should_continue(&mut self, _: u64) -> bool {
        true
    }

    fn high_watermark(&self) -> Offset {
        self.host.high_watermark()
    }

    fn monotonic_time(&self) -> Duration {
        Duration::ZERO
    }

    fn remove_later(&mut self, files: Vec<PathBuf>) {
        self.host.remove_later(files);
    }

    fn reserve_space(&mut self, bytes: u64, _: u64) -> bool {
        self.reserved = if bytes <= self.max_bytes { bytes } else { 0 };
        bytes <= self.max_bytes
    }

    fn spend_space(&mut self, bytes: u64) -> bool {
        self.reserved = self.reserved.checked_sub(bytes).expect("the write is reserved");
        self.host.should_continue(bytes)
    }
}

pub(super) fn clean_within(
    max_bytes: u64,
    writes: u64,
    disk: &SimDisk,
    log: &Mutex<Log>,
    now_ms: i64,
) -> Result<Cleaned, CleanError> {
    let end = log.lock().segment_base_offsets().last().unwrap();
    let task = CleanTask {
        first_dirty: Offset(0),
        end,
        now_ms,
        delete_retention_ms: RETENTION_MS,
        max_record_bytes: i32::MAX,
    };
    let host =
        Free { disk, high_watermark: log.lock().log_end_offset().0, calls_left: writes, grace: Grace::default() };
    Cleaner::new(CONFIG).clean(log, task, &mut Scarce { host, max_bytes, reserved: 0 })
}

/// A log with a segment for each word, and a record of 500 bytes for each letter. A capital is an expired tombstone.
pub(super) fn log_of(disk: &SimDisk, segments: &str) -> Mutex<Log> {
    let (mut log, _) = open(disk, &config(), false, 0);
    for keys in segments.split(' ') {
        for key in keys.bytes() {
            let value = key.is_ascii_lowercase().then_some(&[0; 500][..]);
            let mut builder = if value.is_some() { BatchBuilder::new() } else { BatchBuilder::new().delete_horizon(1) };
            builder.push(1, Some(&[key.to_ascii_lowercase()]), value, &[]);
            log.append(&mut [&mut builder.build().unwrap()], &[], LeaderEpoch(3), 0).unwrap();
        }
        log.roll(0).unwrap();
    }
    log.flush().unwrap();
    Mutex::new(log)
}

fn keys(log: &Mutex<Log>) -> String {
    seen(&log.lock()).into_iter().map(|record| char::from(record.key.unwrap()[0])).collect()
}

#[test]
fn the_segments_that_fit_are_cleaned_and_unchanged_ones_need_no_space() {
    for (segments, max_bytes, left, is_complete) in [
        ("abcd xxxx", 700, "abcdx", true),
        ("ab xxx", 700, "abx", true),
        ("abcd abcd", 100, "abcd", true),
        ("abcx xxxx", 700, "abcxx", false),
        ("abcd Axxx", 700, "abcdax", false),
        ("abcd Axxx", 1800, "bcdx", true),
        ("abcd xxxx", 100, "abcdxxxx", false),
    ] {
        let disk = disk(0);
        let log = log_of(&disk, segments);
        let cleaned = clean_within(max_bytes, u64::MAX, &disk, &log, 10);
        assert_eq!((&*keys(&log), cleaned.is_ok()), (left, is_complete), "{segments}: {cleaned:?}");
    }
}

#[test]
fn a_partial_cleaning_is_not_repeated_and_startup_takes_it_for_no_loss() {
    let disk = disk(0);
    let log = log_of(&disk, "axxx bcdx xefg");
    for writes in [u64::MAX, 0] {
        assert!(matches!(clean_within(700, writes, &disk, &log, 10), Err(CleanError::NoSpace { .. })));
        assert_eq!(keys(&log), "abcdxxefg");
        log.lock().flush().unwrap();
        let zero = Offset::ZERO;
        let params =
            OpenParams { clean: true, recovery_point: Offset(12), log_start_offset: zero, cleaned_to: zero, now_ms: 0 };
        assert_eq!(milena_log::first_missing_offset(Arc::new(disk.clone()), &dir(), &config(), params).unwrap(), None);
    }
}

#[test]
fn a_cleaning_whose_space_is_taken_leaves_no_file() {
    let disk = disk(0);
    let log = log_of(&disk, "aabb");
    let before = names(&disk);
    assert!(matches!(clean_within(u64::MAX, 0, &disk, &log, 0), Err(CleanError::Aborted)));
    assert_eq!((names(&disk), &*keys(&log)), (before, "aabb"));
}

#[test]
fn skipped_segments_change_no_value_and_a_tombstone_outlasts_the_values_before_it() {
    let table = |log: &Mutex<Log>| {
        let mut table: HashMap<_, _> = seen(&log.lock()).into_iter().map(|it| (it.key, it.value)).collect();
        table.retain(|_, value| value.is_some());
        table
    };
    let mut skips = 0;
    for seed in 0..60 * rounds() {
        let disk = disk(seed);
        let mut rng = SimRng::new(seed);
        let log = Mutex::new(random_log(&disk, &mut rng));
        log.lock().roll(0).unwrap();
        let expected = table(&log);
        for round in 0..4 {
            let before = seen(&log.lock());
            let max_bytes = rng.below(log.lock().size() / 2 + 1);
            match clean_within(max_bytes, u64::MAX, &disk, &log, 2 * round * RETENTION_MS) {
                Err(CleanError::NoSpace { .. }) => skips += 1,
                cleaned => _ = cleaned.unwrap(),
            }
            assert_eq!(table(&log), expected, "seed {seed}");
            let after = seen(&log.lock());
            assert!(after.iter().all(|record| before.contains(record)), "seed {seed}");
            let mut values = before.iter().filter(|record| record.value.is_some());
            assert!(values.all(|old| after.iter().any(|new| new.key == old.key)), "seed {seed}");
            verify(&disk, &log.lock());
        }
    }
    assert!(skips > 0);
}
