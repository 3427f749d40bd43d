//! `partition.metadata`, which ties a partition's directory to its topic's id.

use std::path::Path;

use milena_io::{Disk, FileExt, OpenMode};

use crate::error::{IoContext, Result};
use crate::text::{bad, read_file, read_text, replace_file};

/// The file's name.
const FILE: &str = "partition.metadata";
/// The text before the id.
const HEAD: &str = "version: 0\ntopic_id: ";
/// The zero id, which no topic has.
const ZERO: &str = "AAAAAAAAAAAAAAAAAAAAAA";
/// Topic ids are random, so the chance that two differ in only this many characters is below 2^-100.
const MAX_DAMAGED_BYTES: usize = 2;

/// How a partition's file compares with the id of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopicIdMatch {
    /// The file has that id.
    Same,
    /// The file differs, but is too similar to be another topic's.
    Damaged,
    /// The file is absent or torn.
    Missing,
    /// The file has another id.
    Other,
}

/// Compares the file of the partition in `dir` with `topic_id`.
///
/// # Errors
/// As [`read_topic_id`].
pub fn match_topic_id(disk: &dyn Disk, dir: &Path, topic_id: &str) -> Result<TopicIdMatch> {
    let stored = read_topic_id(disk, dir);
    match &stored {
        Ok(None) => return Ok(TopicIdMatch::Missing),
        Ok(Some(id)) if id == topic_id => return Ok(TopicIdMatch::Same),
        _ => {}
    }

    // Compare the raw bytes, because damage may have made the file unparsable.
    let path = dir.join(FILE);
    let expected = content(&path, topic_id)?;
    let found = read_file(disk, &path)?.unwrap_or_default();
    let equal = expected.bytes().zip(&found).filter(|(expected, found)| expected == *found).count();
    if expected.len().max(found.len()) - equal <= MAX_DAMAGED_BYTES {
        return Ok(TopicIdMatch::Damaged);
    }

    stored.map(|_| TopicIdMatch::Other)
}

/// The topic id of the partition in `dir`, 22 characters of base64url. `None` if the file is missing, or was torn by a
/// crash before its fsync.
///
/// # Errors
/// [`LogError::BadFile`](crate::LogError::BadFile): an unknown version or no id.
pub fn read_topic_id(disk: &dyn Disk, dir: &Path) -> Result<Option<String>> {
    let path = dir.join(FILE);
    let Some(text) = read_text(disk, &path)?.filter(|text| !is_torn(text)) else { return Ok(None) };

    let mut lines = text.lines().map(|line| line.split_once(':').map(|(key, value)| (key.trim(), value.trim())));
    match (lines.next().flatten(), lines.next().flatten(), lines.next()) {
        // Like Kafka, ignore the keys before the colons.
        (Some((_, "0")), Some((_, id)), None) if is_id(id) => Ok(Some(id.to_owned())),
        (Some((_, "0")), ..) => Err(bad(&path, "line 2: no topic id")),
        _ => Err(bad(&path, "line 1: unknown version")),
    }
}

/// Durably writes the file, which must exist before the first append.
///
/// # Errors
/// [`LogError::BadFile`](crate::LogError::BadFile) for an invalid or zero id; [`LogError::Io`](crate::LogError::Io).
pub fn write_topic_id(disk: &dyn Disk, dir: &Path, topic_id: &str) -> Result<()> {
    let path = dir.join(FILE);
    replace_file(disk, &path, content(&path, topic_id)?.as_bytes())
}

/// Writes the file of a new partition without an fsync, because many partitions may be created at once. It is durable
/// after [`sync_topic_id`].
///
/// # Errors
/// As [`write_topic_id`].
pub fn write_topic_id_unsynced(disk: &dyn Disk, dir: &Path, topic_id: &str) -> Result<()> {
    let path = dir.join(FILE);
    let content = content(&path, topic_id)?;
    let file = disk.open(&path, OpenMode::Create).context("opening", &path)?;
    file.write_at(content.as_bytes(), 0).context("writing", &path)
}

/// Fsyncs the file if it exists.
pub(crate) fn sync_if_exists(disk: &dyn Disk, dir: &Path) -> Result<()> {
    let path = dir.join(FILE);
    match disk.open(&path, OpenMode::Write).and_then(|file| file.sync_all()) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result.context("syncing", &path),
    }
}

/// Fsyncs the file and the new partition's directory.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io).
pub fn sync_topic_id(disk: &dyn Disk, dir: &Path) -> Result<()> {
    let path = dir.join(FILE);
    disk.open(&path, OpenMode::Write).and_then(|file| file.sync_all()).context("syncing", &path)?;
    disk.sync_dir(dir).context("syncing", dir)
}

fn content(path: &Path, topic_id: &str) -> Result<String> {
    if !is_id(topic_id) {
        return Err(bad(path, format!("`{topic_id}` is not a valid topic id")));
    }
    Ok(format!("{HEAD}{topic_id}"))
}

/// Whether the text is an incomplete file, optionally followed by zeros.
fn is_torn(text: &str) -> bool {
    let text = text.trim_end_matches('\0');
    text.len() < HEAD.len() + ZERO.len() && (HEAD.starts_with(text) || text.starts_with(HEAD))
}

fn is_id(text: &str) -> bool {
    let base64url = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    text.len() == ZERO.len() && text.bytes().all(base64url) && text != ZERO
}

#[cfg(test)]
mod tests {
    use milena_io::SimDisk;

    use super::*;

    const ID: &str = "VUK78uoJyllVz-GqkcCBCA";

    #[test]
    fn no_flipped_bit_makes_it_another_topics_file() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/");
        let matched = |id| match_topic_id(&disk, dir, id).unwrap();
        assert_eq!(matched(ID), TopicIdMatch::Missing);
        write_topic_id(&disk, dir, ID).unwrap();
        assert_eq!(matched(ID), TopicIdMatch::Same);
        assert_eq!(matched("xxK78uoJyllVz-GqkcCBCA"), TopicIdMatch::Damaged);
        assert_eq!(matched("xxx78uoJyllVz-GqkcCBCA"), TopicIdMatch::Other);
        for bit in 0..8 * (HEAD.len() + ID.len()) as u64 {
            disk.flip_bit(&dir.join(FILE), bit / 8, (bit % 8) as u8);
            assert_ne!(matched(ID), TopicIdMatch::Other, "bit {bit}");
            disk.flip_bit(&dir.join(FILE), bit / 8, (bit % 8) as u8);
        }
    }

    #[test]
    fn an_unsynced_file_is_readable_and_a_torn_one_counts_as_missing() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/t-0");
        disk.create_dir_all(dir).unwrap();
        assert_eq!(read_topic_id(&disk, dir).unwrap(), None);
        write_topic_id_unsynced(&disk, dir, ID).unwrap();
        sync_topic_id(&disk, dir).unwrap();
        assert_eq!(read_topic_id(&disk, dir).unwrap().as_deref(), Some(ID));
        let file = disk.open(&dir.join(FILE), OpenMode::Create).unwrap();
        for left in [&b""[..], &[0; 43], b"version: 0\nto", b"version: 0\ntopic_id: VUK", b"versi\0\0\0"] {
            file.truncate(0).unwrap();
            file.write_at(left, 0).unwrap();
            assert_eq!(read_topic_id(&disk, dir).unwrap(), None);
        }
        file.truncate(0).unwrap();
        file.write_at(format!("version: 0\ntnpic_id: {ID}").as_bytes(), 0).unwrap();
        assert_eq!(read_topic_id(&disk, dir).unwrap().as_deref(), Some(ID));
        file.truncate(0).unwrap();
        file.write_at(b"version: 0\ntopic_id: VUK78uoJyllVz+GqkcCBCA", 0).unwrap();
        assert!(read_topic_id(&disk, dir).is_err());
    }
}
