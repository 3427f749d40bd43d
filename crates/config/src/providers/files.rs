//! The files that the providers of one configuration read. A client can name them in a dynamic value, so the time and memory
//! that they take are limited.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::{Overrides, properties};

/// Maximum number of files read.
pub(super) const MAX_FILES: usize = 256;
/// Maximum total size of the files read.
pub(super) const MAX_TOTAL_BYTES: u64 = 16 << 20;

#[derive(Debug, Default)]
pub(super) struct Files {
    /// Properties files by canonical path.
    parsed: HashMap<PathBuf, Overrides>,
    /// Reads so far, failed ones included.
    count: usize,
    bytes: u64,
    pub(super) stored_only: bool,
}

impl Files {
    /// Treats a file of size 0 as empty without opening it. Files in `/proc` report that size, and some block on read.
    pub(super) fn stored_only() -> Self {
        Self { stored_only: true, ..Self::default() }
    }

    /// The entries of a properties file, which is read once however its path is written.
    pub(super) fn properties(&mut self, path: &Path) -> io::Result<&Overrides> {
        let path = fs::canonicalize(path)?;
        if !self.parsed.contains_key(&path) {
            let entries = properties::parse(&self.text(&path)?).map_err(io::Error::other)?;
            self.parsed.insert(
                path.clone(),
                entries.into_iter().map(|entry| (entry.name, entry.value)).collect::<BTreeMap<_, _>>(),
            );
        }
        Ok(&self.parsed[&path])
    }

    /// The text of a regular file. Opening a pipe could block the thread that applies a dynamic change.
    pub(super) fn text(&mut self, path: &Path) -> io::Result<String> {
        let metadata = fs::metadata(path)?;
        if !metadata.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        if self.count == MAX_FILES || metadata.len() > MAX_TOTAL_BYTES - self.bytes {
            let message = format!("providers read at most {MAX_FILES} files and {MAX_TOTAL_BYTES} bytes in total");
            return Err(io::Error::other(message));
        }
        self.count += 1;
        self.bytes += metadata.len();
        if self.stored_only && metadata.len() == 0 { Ok(String::new()) } else { properties::read_text(path) }
    }
}
