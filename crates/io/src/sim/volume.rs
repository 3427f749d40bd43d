//! File systems of a fixed size. A file takes its length or its reservation, to the byte. Names take no space, and neither
//! does a removed file that is still open.

use std::path::{Path, PathBuf};

use super::SimDisk;
use super::tree::Tree;
use crate::disk::Space;

/// The space outside all volumes, which never shrinks.
const UNLIMITED: Space = Space { total: 1 << 40, usable: 1 << 40, device: 0 };

#[derive(Debug, Default)]
pub(super) struct Volumes {
    /// The mount points, with their sizes in bytes.
    sizes: Vec<(PathBuf, u64)>,
    /// The file of each write that did not fit.
    pub(super) overflows: Vec<String>,
    pub(super) bytes_written: u64,
}

impl Volumes {
    pub(super) fn space(&self, tree: &Tree, path: &Path) -> Space {
        let Some(index) = self.sizes.iter().position(|(root, _)| path.starts_with(root)) else { return UNLIMITED };
        let (root, total) = &self.sizes[index];
        Space { total: *total, usable: total.saturating_sub(tree.used_bytes(root)), device: index as u64 + 1 }
    }
}

impl SimDisk {
    /// Makes `root` a file system of this size, or resizes it. A write that does not fit takes the remaining space, and
    /// fails with ENOSPC. Panics if file systems would be nested.
    pub fn set_capacity(&self, root: &Path, bytes: u64) {
        let sizes = &mut self.state.lock().volumes.sizes;
        match sizes.iter_mut().find(|(other, _)| other.starts_with(root) || root.starts_with(other)) {
            Some((other, size)) => {
                assert_eq!(other, root, "nested file systems");
                *size = bytes;
            }
            None => sizes.push((root.to_owned(), bytes)),
        }
    }

    /// The space that a file or a directory's files take; 0 if the path does not exist.
    pub fn used_bytes(&self, path: &Path) -> u64 {
        self.state.lock().tree.used_bytes(path)
    }

    /// The file of each write that has exceeded a [capacity](Self::set_capacity), under the name that it was opened by.
    pub fn overflows(&self) -> Vec<String> {
        self.state.lock().volumes.overflows.clone()
    }
}
