//! Atomic replacement of small files, and text checkpoints: a version line, a count line and one entry per line.

use std::fmt::{Display, Write};
use std::path::{Path, PathBuf};

use milena_io::{Disk, FileExt, OpenMode};

use crate::error::{IoContext, LogError, Result};

/// Maximum size of a small file, bytes: a million checkpoint entries.
const LIMIT: u64 = 256 << 20;

/// Replaces a file's content atomically and durably.
///
/// Writes `<name>.tmp`, fsyncs it, renames it over the old file and fsyncs the directory. A crash leaves the old or the
/// new content, and possibly the temporary file, which the next call overwrites.
///
/// # Errors
/// [`LogError::Io`].
pub fn replace_file(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<()> {
    let replacement = Replacement::write(disk, path, content)?;
    replacement.sync(disk)?;
    replacement.rename(disk)?;
    let dir = path.parent().unwrap_or(Path::new("."));
    disk.sync_dir(dir).context("syncing", dir)
}

/// A file's new content in a temporary file. Unless it is fsynced before it is renamed, a crash may tear it.
#[derive(Debug)]
pub(crate) struct Replacement {
    tmp: PathBuf,
    path: PathBuf,
}

impl Replacement {
    pub(crate) fn write(disk: &dyn Disk, path: &Path, content: &[u8]) -> Result<Self> {
        Self::write_via(disk, with_suffix(path, ".tmp"), path, content)
    }

    pub(crate) fn write_via(disk: &dyn Disk, tmp: PathBuf, path: &Path, content: &[u8]) -> Result<Self> {
        let file = disk.open(&tmp, OpenMode::Create).context("opening", &tmp)?;
        // After a truncation to zero, ext4 writes the file out when it is closed.
        if file.len().context("checking the size of", &tmp)? > 0 {
            file.truncate(0).context("truncating", &tmp)?;
        }
        file.write_at(content, 0).context("writing", &tmp)?;
        Ok(Self { tmp, path: path.to_owned() })
    }

    pub(crate) fn sync(&self, disk: &dyn Disk) -> Result<()> {
        disk.open(&self.tmp, OpenMode::Write).and_then(|file| file.sync_all()).context("syncing", &self.tmp)
    }

    pub(crate) fn discard(self, disk: &dyn Disk) -> Result<()> {
        disk.remove_file(&self.tmp).context("removing", &self.tmp)
    }

    pub(crate) fn rename(&self, disk: &dyn Disk) -> Result<()> {
        disk.rename(&self.tmp, &self.path).context("renaming to", &self.path)
    }
}

/// A small file's content; `None` if there is no such file.
///
/// # Errors
/// [`LogError::Io`], also if the file exceeds the size limit.
pub fn read_file(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>> {
    match disk.read(path, LIMIT) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).context("reading", path),
    }
}

/// As [`read_file`], for text.
pub(crate) fn read_text(disk: &dyn Disk, path: &Path) -> Result<Option<String>> {
    let Some(bytes) = read_file(disk, path)? else { return Ok(None) };
    String::from_utf8(bytes).map(Some).map_err(|_| bad(path, "is not UTF-8"))
}

pub(crate) fn bad(path: &Path, reason: impl Into<String>) -> LogError {
    LogError::BadFile { path: path.to_owned(), reason: reason.into() }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// The text of a checkpoint.
pub(crate) fn format_checkpoint(count: usize, entries: impl Iterator<Item = impl Display>) -> String {
    let mut text = format!("0\n{count}\n");
    for entry in entries {
        writeln!(text, "{entry}").expect("a string takes any text");
    }
    text
}

/// The entries of a checkpoint's text; `entry` reads a line, split at white space. A file of length zero has none.
pub(crate) fn parse_checkpoint<T>(path: &Path, text: &str, entry: impl Fn(&[&str]) -> Option<T>) -> Result<Vec<T>> {
    let mut lines = text.lines();
    let Some(version) = lines.next() else { return Ok(Vec::new()) };
    if version.trim() != "0" {
        return Err(bad(path, format!("line 1: unknown version `{version}`")));
    }

    let count = lines.next().and_then(|line| line.trim().parse::<usize>().ok());
    let count = count.ok_or_else(|| bad(path, "line 2: no count of entries"))?;

    let mut entries = Vec::new();
    for (number, line) in lines.enumerate() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let parsed = entry(&fields).ok_or_else(|| bad(path, format!("line {}: `{line}`", number + 3)))?;
        entries.push(parsed);
    }

    if entries.len() != count {
        let announced = counted(count as u64, "entry", "entries");
        return Err(bad(path, format!("{announced} announced, {} found", entries.len())));
    }
    Ok(entries)
}

/// A count with its singular or plural noun: `1 byte is`, `2 bytes are`.
pub fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}
