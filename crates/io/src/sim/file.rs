//! An open file of the simulated disk.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use super::inode::{Content, InodeId};
use super::{FaultKind, SimDisk, State, StepKind, power_is_off};
use crate::disk::{File, is_out_of_files};
use crate::rng::{Rng, SimRng};

#[derive(Debug)]
pub(super) struct SimFile {
    pub(super) disk: SimDisk,
    pub(super) inode: InodeId,
    pub(super) path: String,
    pub(super) writable: bool,
    pub(super) generation: u64,
}

impl SimFile {
    /// Blocks while syncs are held. Returns the number of the last change before the sync began.
    fn begin_sync(&self) -> u64 {
        let mut state = self.disk.state.lock();
        let newest = state.tree.content_mut(self.inode).newest();
        self.disk.wait_while_held(&mut state, StepKind::Sync, &self.path);
        newest
    }

    /// The length at which this file would fill its file system.
    fn max_len(&self) -> u64 {
        let State { tree, volumes, .. } = &mut *self.disk.state.lock();
        volumes.space(tree, Path::new(&self.path)).usable.saturating_add(tree.content_mut(self.inode).used_bytes())
    }

    fn with_content<T>(&self, access: impl FnOnce(&mut Content) -> T) -> io::Result<T> {
        let mut state = self.disk.state.lock();
        state.check_power()?;
        if state.generation != self.generation {
            return Err(power_is_off());
        }
        Ok(access(state.tree.content_mut(self.inode)))
    }

    fn change<T>(&self, kind: StepKind, change: impl FnOnce(&mut Content, &mut SimRng, Outcome) -> T) -> io::Result<T> {
        let mut state = self.disk.state.lock();
        if state.generation != self.generation {
            return Err(power_is_off());
        }
        if !self.writable {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let step = state.step(kind, &self.path);
        let outcome = match &step {
            Ok(false) => Outcome::Done,
            Ok(true) => Outcome::PowerOff,
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Outcome::NoSpace,
            Err(_) => return step.map(|_| unreachable!("the step failed")),
        };
        let State { tree, rng, now_ms, .. } = &mut *state;
        let content = tree.content_mut(self.inode);
        if matches!(kind, StepKind::Write | StepKind::Truncate) {
            content.modified_ms = *now_ms;
        }
        let value = change(content, rng, outcome);
        match step? {
            false => Ok(value),
            true => Err(power_is_off()),
        }
    }
}

/// The outcome of a step on a file's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Done,
    PowerOff,
    NoSpace,
}

impl File for SimFile {
    fn check_cached(&self, _bytes: std::ops::Range<u64>) -> io::Result<()> {
        if self.disk.state.lock().is_evicted { crate::page_cache::check_may_block() } else { Ok(()) }
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let mut state = self.disk.state.lock();
        if state.is_evicted {
            crate::page_cache::check_may_block()?;
        }
        self.disk.wait_while_held(&mut state, StepKind::Read, &self.path);
        state.check_power()?;
        if state.generation != self.generation {
            return Err(power_is_off());
        }
        state.fault(StepKind::Read, &self.path)?;
        state.reads += 1;
        let read = state.tree.content_mut(self.inode).read(buf, position);
        state.bytes_read += read as u64;
        Ok(read)
    }

    fn write_vectored_at(&self, bufs: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let mut bytes = bufs.iter().map(|buf| &buf[..]).collect::<Vec<_>>().concat();
        self.disk.state.lock().volumes.bytes_written += bytes.len() as u64;
        let max_bytes = self.max_len().saturating_sub(position) as usize;
        let overflows = bytes.len() > max_bytes;
        bytes.truncate(max_bytes);
        self.change(StepKind::Write, |content, rng, outcome| {
            if outcome != Outcome::Done {
                bytes.truncate(rng.below(bytes.len() as u64 + 1) as usize);
            }
            content.write(position, bytes);
        })?;
        if overflows {
            self.disk.state.lock().volumes.overflows.push(self.path.clone());
            return Err(FaultKind::NoSpace.error());
        }
        Ok(())
    }

    fn skip_hole(&self, position: u64) -> io::Result<Option<u64>> {
        self.with_content(|content| content.skip_zeros(position))
    }

    fn len(&self) -> io::Result<u64> {
        self.with_content(|content| content.len())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.change(StepKind::Truncate, |content, rng, outcome| {
            if outcome == Outcome::Done || (outcome == Outcome::PowerOff && rng.below(2) == 0) {
                content.truncate(len);
            }
        })
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.disk.state.lock().volumes.bytes_written += len;
        self.change(StepKind::Allocate, |_, _, _| ())?;
        if position + len > self.max_len() {
            return Err(FaultKind::NoSpace.error());
        }
        self.with_content(|content| content.reserved = content.reserved.max(position + len))
    }

    fn set_modified_ms(&self, ms: i64) -> io::Result<()> {
        self.with_content(|content| content.modified_ms = ms)
    }

    fn sync_data(&self) -> io::Result<()> {
        let newest = self.begin_sync();
        let synced = self.change(StepKind::Sync, |content, _, outcome| {
            if outcome == Outcome::Done {
                content.sync_to(newest);
            }
        });

        // A call that has found no descriptor has not reached the kernel.
        if synced.as_ref().is_err_and(|error| self.writable && !is_out_of_files(error)) {
            self.with_content(Content::drop_pending_writes)?;
        }
        synced
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn os_file(&self) -> io::Result<Arc<std::fs::File>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
