//! The files of a directory's journal, and when each may be used again.
//!
//! | state | event | next state |
//! |---|---|---|
//! | ready | a round needs a file | current |
//! | ready | its old entries are 75 s old | removed, so that deleted records stay nowhere for long |
//! | current | it is full, or its first entry is 20 s old | sealed |
//! | sealed | its first entry is 20 s old, or half of the journal is sealed | its logs are flushed |
//! | sealed | no log needs its entries | ready |
//!
//! Only a completed flush frees a file. A log whose fsync has failed therefore keeps its files for the next start.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use milena_io::{BLOCK_BYTES, Rng};
use milena_log::{Group, JournalFile, JournalMark, LogError, journal_files};
use milena_runtime::{Env, ThreadPool};
use parking_lot::Mutex;

use super::Limits;
use crate::directory::{Directory, FreeSpace};
use crate::floor::PREPARATION_FLOORS;
use crate::partition::Partition;

/// Together with one more use of the file and the flush that ends it, this stays below two minutes.
const REMOVE_AFTER: Duration = Duration::from_secs(75);
/// One file takes the entries while the logs of the other are flushed.
const MIN_FILES: usize = 2;
/// The journal takes at most this fraction of its volume.
const VOLUME_SHARE: u64 = 20;

/// The journal of one log directory. Its first files are created for the first round.
pub(crate) struct Journal {
    env: Env,
    directory: Arc<Directory>,
    preparers: ThreadPool,
    limits: Limits,
    files: Mutex<Files>,
}

#[derive(Default)]
struct Files {
    /// The last one is used first, so that the surplus of a burst ages.
    ready: Vec<Slot>,
    /// `None` also while a round has it.
    current: Option<Slot>,
    sealed: Vec<Slot>,
    demand: Demand,
    /// A job of [`Journal::tend`] is queued or running.
    is_tended: bool,
    /// The last attempt to create a file has failed or found no space. Only a tick makes another.
    cannot_grow: bool,
    next_number: Option<u64>,
}

/// What decides on another file.
#[derive(Debug, Clone, Copy, Default)]
struct Demand {
    /// The number and the size of the files in all states.
    files: usize,
    bytes: u64,
    /// The size of the last file that was sealed, if it was full.
    filled_bytes: Option<u64>,
}

/// A file, with the logs that have entries in it.
pub(super) struct Slot {
    file: JournalFile,
    /// By the partitions' sequence numbers.
    logs: BTreeMap<usize, (Weak<Partition>, JournalMark)>,
    /// When the file got the first entry of its present or last use.
    used_at: Option<Duration>,
}

impl Slot {
    pub(super) fn free_bytes(&self) -> usize {
        self.file.free_bytes() as usize
    }

    pub(super) fn add(&mut self, partition: &Arc<Partition>, mark: JournalMark) {
        if self.logs.is_empty() {
            self.used_at = Some(partition.flusher.monotonic());
        }
        self.logs.entry(partition.sequence).or_insert_with(|| (Arc::downgrade(partition), mark)).1 = mark;
    }

    pub(super) fn write(&mut self, group: &mut Group) -> Result<(), LogError> {
        self.file.write(group)
    }

    fn is_older(&self, age: Duration, now: Duration) -> bool {
        self.used_at.is_some_and(|used_at| now >= used_at + age)
    }

    /// Forgets the logs that no longer need the file, up to the first that does. Returns whether none is left.
    fn release_logs(&mut self) -> bool {
        while let Some(first) = self.logs.first_entry() {
            let (partition, mark) = first.get();
            if hosted(partition).is_some_and(|partition| partition.observe_log().needs_journal(*mark)) {
                return false;
            }
            first.remove();
        }
        true
    }
}

/// A removed partition needs no entry. If a power loss brings its directory back, startup sets that aside.
fn hosted(partition: &Weak<Partition>) -> Option<Arc<Partition>> {
    partition.upgrade().filter(|partition| !partition.is_retired())
}

impl Demand {
    fn wants_spare(self) -> bool {
        self.files < MIN_FILES || self.filled_bytes.is_some()
    }

    /// The size of the file to create when none is ready; `None` if the journal may not grow.
    fn next_file_bytes(self, limits: &Limits, space: Option<FreeSpace>) -> Option<u64> {
        let max_bytes = max_bytes(limits, space);
        let wanted = self.filled_bytes.map_or(limits.min_file_bytes, |filled| limits.max_file_bytes.min(2 * filled));
        let size = wanted.min(max_bytes / MIN_FILES as u64).min(max_bytes.saturating_sub(self.bytes));
        let size = size - size % BLOCK_BYTES as u64;

        let floors = if self.files < MIN_FILES { 1 } else { PREPARATION_FLOORS };
        let has_space = space.is_none_or(|space| !space.after(size).is_below(floors));
        (self.wants_spare() && has_space && size > limits.min_free_bytes()).then_some(size)
    }
}

fn max_bytes(limits: &Limits, space: Option<FreeSpace>) -> u64 {
    space.map_or(u64::MAX, |space| space.total / VOLUME_SHARE).min(limits.journal_bytes)
}

impl Journal {
    /// Linux starts its own writeback after 30 s, and does not pace it.
    pub(crate) const FLUSH_AFTER: Duration = Duration::from_secs(20);

    pub(super) fn new(env: &Env, directory: &Arc<Directory>, preparers: &ThreadPool, limits: Limits) -> Self {
        let directory = Arc::clone(directory);
        Self { env: env.clone(), directory, preparers: preparers.clone(), limits, files: Mutex::default() }
    }

    /// Lends a round a file in which the largest entry fits.
    pub(super) fn take(self: &Arc<Self>) -> Option<Slot> {
        let mut files = self.files.lock();
        if let Some(current) = files.current.take() {
            return Some(current);
        }

        let next = files.ready.pop();
        let must_grow = files.ready.is_empty() && files.demand.wants_spare() && !files.cannot_grow;
        drop(files);
        if must_grow {
            self.tend_soon();
        }
        next
    }

    /// Takes the file of a round back.
    pub(super) fn put_back(&self, slot: Slot) {
        if slot.logs.is_empty() {
            self.files.lock().ready.push(slot);
        } else if slot.file.free_bytes() < self.limits.min_free_bytes()
            || slot.is_older(Self::FLUSH_AFTER, self.env.monotonic())
        {
            self.seal(slot);
        } else {
            self.files.lock().current = Some(slot);
        }
    }

    /// Takes a file back that gets no more groups.
    pub(super) fn seal(&self, slot: Slot) {
        let mut files = self.files.lock();
        let is_full = slot.file.free_bytes() < self.limits.min_free_bytes();
        files.demand.filled_bytes = is_full.then_some(slot.file.size());
        files.sealed.push(slot);
    }

    /// The size of all files, and of those that hold entries.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        let files = self.files.lock();
        let ready: u64 = files.ready.iter().map(|slot| slot.file.size()).sum();
        let unused = files.current.as_ref().map_or(0, |slot| slot.file.free_bytes());
        (files.demand.bytes, files.demand.bytes - ready - unused)
    }

    /// Whether the logs must be flushed soon, because the rounds would otherwise find no file.
    pub(crate) fn is_half_full(&self) -> bool {
        let max_bytes = max_bytes(&self.limits, self.directory.last_free_space());
        let files = self.files.lock();
        let sealed: u64 = files.sealed.iter().map(|slot| slot.file.size()).sum();
        2 * sealed >= if files.cannot_grow { files.demand.bytes.max(1) } else { max_bytes }
    }

    /// Call once a second. Returns the partitions that the caller must have flushed.
    pub(crate) fn tick(self: &Arc<Self>) -> Vec<Arc<Partition>> {
        let now = self.env.monotonic();
        let old = self.files.lock().current.take_if(|slot| slot.is_older(Self::FLUSH_AFTER, now));
        if let Some(slot) = old {
            self.seal(slot);
        }

        let is_half_full = self.is_half_full();
        let files = self.files.lock();
        let is_due = is_half_full || files.sealed.iter().any(|slot| slot.is_older(Self::FLUSH_AFTER, now));
        // The later marks of a log replace its earlier ones.
        let sealed = files.sealed.iter().filter(|_| is_due).flat_map(|slot| &slot.logs);
        let logs = BTreeMap::from_iter(sealed.map(|(sequence, log)| (*sequence, log.clone())));
        let has_work = !files.sealed.is_empty()
            || files.ready.iter().any(|slot| slot.is_older(REMOVE_AFTER, now))
            || (files.ready.is_empty() && files.demand.wants_spare());
        drop(files);

        if has_work {
            self.tend_soon();
        }
        let needs_flush = |(partition, mark): &(Weak<Partition>, JournalMark)| {
            hosted(partition).filter(|partition| {
                let log = partition.observe_log();
                log.needs_journal(*mark) && log.has_unsynced_records()
            })
        };
        logs.values().filter_map(needs_flush).collect()
    }

    fn tend_soon(self: &Arc<Self>) {
        if !std::mem::replace(&mut self.files.lock().is_tended, true) {
            let journal = Arc::clone(self);
            self.preparers.run(move || journal.tend());
        }
    }

    /// Frees, removes and creates files. Blocks on disk I/O.
    fn tend(&self) {
        let _guard = self.env.fatal().guard("preparer");
        let is_hung = self.env.is_simulated() && self.directory.files.disk().is_hung(self.directory.path());
        if !self.directory.is_offline() && !is_hung {
            self.free_sealed();
            self.remove_old();
            while self.grow() {}
        }
        self.files.lock().is_tended = false;
    }

    fn free_sealed(&self) {
        // The logs are locked without the files' lock, for which a round may wait. Only this job removes sealed files.
        let count = self.files.lock().sealed.len();
        let mut at = 0;
        for _ in 0..count {
            let mut slot = self.files.lock().sealed.remove(at);
            // A partition is also retired when its directory fails, and then needs its entries.
            if !slot.release_logs() || self.directory.is_offline() {
                self.files.lock().sealed.insert(at, slot);
                at += 1;
                continue;
            }

            let call = self.directory.calls.begin();
            let recycled = slot.file.recycle(self.env.rng().next_u64());
            drop(call);
            match recycled {
                Ok(()) => self.files.lock().ready.push(slot),
                Err(error) => {
                    self.directory.note_error(&error);
                    self.remove(slot);
                }
            }
        }
    }

    fn remove_old(&self) {
        let now = self.env.monotonic();
        let old = Vec::from_iter(self.files.lock().ready.extract_if(.., |slot| slot.is_older(REMOVE_AFTER, now)));
        for slot in old {
            self.remove(slot);
        }
    }

    fn remove(&self, Slot { file, .. }: Slot) {
        let mut files = self.files.lock();
        files.demand =
            Demand { files: files.demand.files - 1, bytes: files.demand.bytes - file.size(), filled_bytes: None };
        drop(files);

        let _call = self.directory.calls.begin();
        let removed = self.directory.check_online().and_then(|()| file.remove(&**self.directory.files.disk()));
        if let Err(error) = removed {
            self.directory.note_error(&error);
        }
    }

    /// Creates a file if one is missing, and returns whether it has.
    fn grow(&self) -> bool {
        let files = self.files.lock();
        let demand = files.demand;
        let is_missing = demand.files < MIN_FILES || (files.ready.is_empty() && demand.wants_spare());
        drop(files);
        if !is_missing || self.directory.is_offline() {
            return false;
        }

        self.directory.free_space();
        let size = demand.next_file_bytes(&self.limits, self.directory.last_free_space());
        let created = size.map(|size| self.create(size)).transpose();

        let mut files = self.files.lock();
        match created {
            Ok(Some(file)) => {
                files.demand.files += 1;
                files.demand.bytes += file.size();
                files.ready.push(Slot { file, logs: BTreeMap::new(), used_at: None });
                files.cannot_grow = false;
                return true;
            }
            // No record depends on the file yet, so only the logs' own errors fail the directory.
            Err(error) if !files.cannot_grow => {
                tracing::warn!(%error, "a file of the journal can't be created; the logs are synced in place meanwhile");
            }
            _ => {}
        }
        files.cannot_grow = true;
        false
    }

    fn create(&self, size: u64) -> Result<JournalFile, LogError> {
        let disk = &**self.directory.files.disk();
        let root = self.directory.path();

        // The files of an earlier run stay while a partition waits for its replay.
        let next_number = self.files.lock().next_number;
        let number = match next_number {
            Some(number) => number,
            None => journal_files(disk, root)?.iter().map(|(number, _)| number + 1).max().unwrap_or(0),
        };
        self.files.lock().next_number = Some(number + 1);
        JournalFile::create(disk, root, number, size, self.env.rng().next_u64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_journal_grows_with_its_load_and_within_its_share_of_the_volume() {
        // All in MiB: the files, their size, the last one that filled; the volume, its free space; the next file.
        for (files, bytes, filled, total, free, next) in [
            (0, 0, None, 20_000, 10_000, Some(1)),
            (1, 1, None, 20_000, 10_000, Some(1)),
            (2, 2, None, 20_000, 10_000, None),
            (2, 2, Some(1), 20_000, 10_000, Some(2)),
            (9, 80, Some(16), 20_000, 10_000, Some(16)),
            (40, 508, Some(16), 20_000, 10_000, Some(4)),
            (41, 512, Some(16), 20_000, 10_000, None),
            (9, 100, Some(16), 2_000, 1_000, None),
            // The floor is 100 MiB.
            (2, 2, Some(1), 20_000, 402, Some(2)),
            (2, 2, Some(1), 20_000, 401, None),
            (1, 1, None, 20_000, 101, Some(1)),
            (1, 1, None, 20_000, 100, None),
        ] {
            let demand = Demand { files, bytes: bytes * MIB, filled_bytes: filled.map(|it| it * MIB) };
            let space = FreeSpace { device: 0, total: total * MIB, free: free * MIB, floor: 100 * MIB };
            assert_eq!(
                demand.next_file_bytes(&Limits::REAL, Some(space)),
                next.map(|it| it * MIB),
                "{demand:?} {space:?}"
            );
        }
    }
}
