//! The sizes by which the rounds and the journal decide.

use milena_io::{BLOCK_BYTES, Rng};
use milena_log::Group;
use milena_memory::{Lease, Share};
use milena_runtime::Env;

#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    /// A log with more new bytes is synced in place, where they are written once.
    pub entry_bytes: usize,
    /// The size of one write. A small topic waits for it.
    pub group_bytes: usize,
    /// A log is flushed after this many journaled bytes, because its next sync in place has to write them all.
    pub journaled_bytes: u64,
    /// More logs than this that wait for a sync in place share one of their file system.
    pub separate_syncs: usize,
    /// The size of the first files. Each file that fills doubles it.
    pub min_file_bytes: u64,
    pub max_file_bytes: u64,
    /// The size of all files together.
    pub journal_bytes: u64,
}

impl Limits {
    pub(super) const REAL: Self = Self {
        entry_bytes: 128 << 10,
        group_bytes: 1 << 20,
        journaled_bytes: 4 << 20,
        separate_syncs: 32,
        min_file_bytes: 1 << 20,
        max_file_bytes: 16 << 20,
        journal_bytes: 512 << 20,
    };

    /// Takes the memory for a group. Once other directories have most of the share, groups shrink to one entry.
    pub(super) fn lease_group(&mut self, share: &Share) -> Lease {
        self.group_bytes = self.group_bytes.min(share.free() / 2).max(self.min_free_bytes() as usize);
        self.group_bytes = self.group_bytes.next_multiple_of(BLOCK_BYTES);

        let mut lease = share.empty();
        lease.resize(self.group_bytes);
        lease
    }

    /// A simulation writes little, so it draws tiny limits. Otherwise it would reach none of them.
    pub(super) fn of(env: &Env) -> Self {
        if !env.is_simulated() {
            return Self::REAL;
        }

        let mut rng = env.rng();
        let file_bytes = (4 << rng.below(3)) * BLOCK_BYTES as u64;
        Self {
            entry_bytes: 448 << rng.below(5),
            group_bytes: 2 * BLOCK_BYTES,
            journaled_bytes: 4096 << rng.below(8),
            separate_syncs: 1 << rng.below(4),
            min_file_bytes: file_bytes,
            max_file_bytes: 4 * file_bytes,
            journal_bytes: file_bytes << (2 + rng.below(5)),
        }
    }

    /// A file with fewer free bytes is full, because the next entry might not fit.
    pub(super) fn min_free_bytes(&self) -> u64 {
        (self.entry_bytes + Group::MAX_OVERHEAD).next_multiple_of(BLOCK_BYTES) as u64
    }
}
