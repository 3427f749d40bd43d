//! Keeps the hypervisor's page faults out of a run.

use std::fs::File;
use std::io::Write;

use anyhow::Result;
use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, memfd_create};

const MIB: u64 = 1 << 20;
const PAGE: u64 = 4096;

/// Touches memory and frees it, except for one page of each MiB, which the result holds. A virtual machine may return
/// larger free blocks to its host, and the next writer pays to get them back.
pub(crate) fn touch(mib: u64) -> Result<File> {
    let mut file = File::from(memfd_create("kbench", MemfdFlags::CLOEXEC)?);
    let zeros = vec![0; MIB as usize];
    (0..mib).try_for_each(|_| file.write_all(&zeros))?;
    let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    (0..mib).try_for_each(|at| fallocate(&file, punch, at * MIB, MIB - PAGE))?;
    Ok(file)
}
