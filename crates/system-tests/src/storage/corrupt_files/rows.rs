//! The corruption table, `data/damage.tsv`: a file, its corruption, how the previous server shut down, and each
//! server's outcome.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

/// Minimum size of a zero-filled file, in bytes.
const MIN_SIZE: usize = 20;
/// Prefix of a corruption that fills the file with the bytes of the named sibling file.
const LIKE: &str = "like ";
/// Stands for a partition's directory in the file column.
const PARTITION: &str = "T/";
/// The directory of the metadata log.
const METADATA: (&str, &str) = ("M/", "__cluster_metadata-0/");
/// Stands for the newest metadata snapshot.
const NEWEST: &str = "newest.checkpoint";

/// How the previous server shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum After {
    /// Cleanly.
    Stop,
    /// Without the clean-shutdown marker.
    Kill,
    /// Without the marker and without recovery points, so every log is scanned from its start.
    Scan,
}

impl After {
    pub(super) const ALL: [(Self, &str); 3] = [(Self::Stop, "stop"), (Self::Kill, "kill"), (Self::Scan, "scan")];
}

/// A row without its outcomes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Row {
    /// `T/` stands for a partition's directory, `M/` for that of the metadata log.
    pub(super) file: String,
    pub(super) damage: String,
    pub(super) after: After,
}

/// A row with its recorded outcomes.
#[derive(Debug, Clone)]
pub(super) struct Known {
    pub(super) row: Row,
    pub(super) kafka: String,
    pub(super) milena: String,
    /// Why the outcomes differ.
    pub(super) reason: String,
}

/// The table's rows in their order.
pub(super) fn all(table: &str) -> Result<Vec<Known>> {
    let rows = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|line| known(line).with_context(|| line.to_owned())).collect()
}

fn known(line: &str) -> Result<Known> {
    let columns: Vec<&str> = line.split('\t').collect();
    let [file, damage, after, kafka, milena, reason] = columns[..] else { bail!("{} columns", columns.len()) };
    let after = After::ALL.iter().find(|(_, name)| *name == after).context("how the server ended")?.0;
    let row = Row { file: file.to_owned(), damage: damage.to_owned(), after };
    let milena = if milena == "=" { kafka } else { milena };
    Ok(Known { row, kafka: kafka.to_owned(), milena: milena.to_owned(), reason: reason.to_owned() })
}

impl Known {
    /// Formats the row as a line of the table.
    pub(super) fn line(&self) -> String {
        let Row { file, damage, after } = &self.row;
        let after = After::ALL.iter().find(|(known, _)| known == after).map_or("", |(_, name)| name);
        let milena = if self.milena == self.kafka { "=" } else { &self.milena };
        [file, damage, after, &self.kafka, milena, &self.reason].join("\t")
    }
}

impl Row {
    /// Whether the corruption is confined to one partition, so that other partitions can be corrupted in the same run.
    pub(super) fn is_of_a_partition(&self) -> bool {
        self.file.starts_with(PARTITION)
    }

    /// The file's name.
    pub(super) fn name(&self) -> &str {
        self.file.rsplit('/').next().unwrap_or(&self.file)
    }

    /// Corrupts the file. A partition file is that of `topic`-0.
    pub(super) fn apply(&self, data: &Path, topic: &str) -> Result<()> {
        let path = self.path(data, topic)?;
        let intact = fs::read(&path).unwrap_or_default();
        if path.exists() {
            fs::remove_file(&path)?;
        }
        let dir = path.parent().context("a directory")?;
        let bytes = match self.damage.strip_prefix(LIKE) {
            Some(other) => Some(fs::read(dir.join(other)).with_context(|| other.to_owned())?),
            None => damaged(&self.damage, intact)?,
        };
        if let Some(bytes) = bytes {
            // The leftover of a previous process may be in a directory that does not exist yet.
            fs::create_dir_all(dir)?;
            fs::write(&path, bytes)?;
        }
        Ok(())
    }

    fn path(&self, data: &Path, topic: &str) -> Result<PathBuf> {
        if let Some(name) = self.file.strip_prefix(PARTITION) {
            return Ok(data.join(format!("{topic}-0")).join(name));
        }
        let Some(name) = self.file.strip_prefix(METADATA.0) else { return Ok(data.join(&self.file)) };
        let dir = data.join(METADATA.1);
        if name != NEWEST {
            return Ok(dir.join(name));
        }
        let snapshots = super::super::listed(&dir)?;
        snapshots.into_iter().rfind(|file| super::super::has_suffix(file, "checkpoint")).context("a snapshot")
    }
}

/// Returns the corrupted content, or `None` if the file is to be missing.
fn damaged(damage: &str, mut bytes: Vec<u8>) -> Result<Option<Vec<u8>>> {
    match damage {
        "missing" => return Ok(None),
        "empty" => bytes.clear(),
        "zeros" => bytes = vec![0; bytes.len().max(MIN_SIZE)],
        "half" => bytes.truncate(bytes.len() / 2),
        "tail" => bytes.extend([0x55; 100]),
        _ => match damage.split_once(' ').map(|(what, at)| (what, at.parse::<usize>())) {
            Some(("cut", Ok(at))) => bytes.truncate(at),
            Some(("flip", Ok(at))) => {
                let last = bytes.len().saturating_sub(1);
                if let Some(byte) = bytes.get_mut(at.min(last)) {
                    *byte ^= 1;
                }
            }
            _ => bail!("unknown damage {damage}"),
        },
    }
    Ok(Some(bytes))
}
