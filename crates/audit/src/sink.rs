//! Where the lines go: standard output, or a file that is rolled by size.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;

/// The time of a roll, which is the extension of the rolled file.
const ROLL_TIME: &str = "%Y%m%dT%H%M%S-%6f";

pub(crate) enum Sink {
    Stdout,
    File(RollingFile),
}

impl Sink {
    pub(crate) fn write(&mut self, line: &str) -> io::Result<()> {
        match self {
            // The lock of standard output keeps the line apart from those of the node's log.
            Self::Stdout => io::stdout().write_all(line.as_bytes()),
            Self::File(file) => file.write(line),
        }
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        match self {
            Self::File(RollingFile { file, .. }) if file.metadata()?.is_file() => file.sync_data(),
            _ => Ok(()),
        }
    }
}

pub(crate) struct RollingFile {
    path: PathBuf,
    file: File,
    /// 0 for never.
    roll_bytes: u64,
    /// By age and not by count, so that a flood of denials cannot remove changes. Zero for no limit.
    retention: Duration,
    has_warned: bool,
}

impl RollingFile {
    pub(crate) fn open(path: &Path, roll_bytes: u64, retention: Duration) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        Ok(Self { file: open(&path)?, path, roll_bytes, retention, has_warned: false })
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        if let Err(error) = self.roll_if_full()
            && !std::mem::replace(&mut self.has_warned, true)
        {
            tracing::warn!(%error, "cannot roll the audit log or delete its old files");
        }
        // logrotate or another node of this process may have moved the file too.
        let own = self.file.metadata()?;
        if !fs::metadata(&self.path).is_ok_and(|named| (named.dev(), named.ino()) == (own.dev(), own.ino())) {
            self.file = open(&self.path)?;
        }
        let length = self.file.metadata()?.len();
        // A full disk may take a part of the line, which is then written again as a whole.
        self.file.write_all(line.as_bytes()).inspect_err(|_| _ = self.file.set_len(length))
    }

    fn roll_if_full(&self) -> io::Result<()> {
        let is_full = |named: fs::Metadata| named.is_file() && (1..=named.len()).contains(&self.roll_bytes);
        if !fs::symlink_metadata(&self.path).is_ok_and(is_full) {
            return Ok(());
        }
        self.file.sync_data()?;
        fs::rename(&self.path, self.path.with_added_extension(Timestamp::now().strftime(ROLL_TIME).to_string()))?;
        let Some(directory) = self.path.parent().filter(|_| !self.retention.is_zero()) else { return Ok(()) };
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if self.age(&path).is_some_and(|age| age > self.retention) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// The time since a file was rolled, or `None` if it is not one of this log.
    fn age(&self, path: &Path) -> Option<Duration> {
        let time = path.extension().filter(|_| path.file_stem() == self.path.file_name())?.to_str()?;
        let rolled = Timestamp::strptime(format!("{ROLL_TIME}%z"), format!("{time}+0000")).ok()?;
        Timestamp::now().duration_since(rolled).try_into().ok()
    }
}

fn open(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut file = File::options().read(true).append(true).create(true).mode(0o600).open(path)?;
    // A line that a power loss has torn must not spoil the next one.
    let mut last = *b"\n";
    if let Some(position) = file.metadata()?.len().checked_sub(1) {
        file.read_at(&mut last, position)?;
    }
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_roll_keeps_every_line_and_deletes_only_expired_files_of_this_log() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("a.log", "torn"),
            ("a.log.1", "foreign"),
            ("a.log.20200101T000000-000000", "expired"),
            ("b.log.20200101T000000-000000", "other"),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let mut file = RollingFile::open(&dir.path().join("a.log"), 8, Duration::from_secs(86_400)).unwrap();
        ["one\n", "two\n", "three\n", "four\n"].into_iter().for_each(|line| file.write(line).unwrap());
        let mut paths: Vec<_> = dir.path().read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        let texts: Vec<_> = paths.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
        assert_eq!(texts, ["four\n", "foreign", "torn\none\n", "two\nthree\n", "other"]);
    }

    #[test]
    fn a_moved_file_is_replaced_by_one_that_only_its_owner_can_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/audit.log");
        let mut file = RollingFile::open(&path, 0, Duration::ZERO).unwrap();
        file.write("one\n").unwrap();
        fs::rename(&path, dir.path().join("moved")).unwrap();
        ["two\n", "three\n"].into_iter().for_each(|line| file.write(line).unwrap());
        assert_eq!(fs::read_to_string(&path).unwrap(), "two\nthree\n");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }
}
