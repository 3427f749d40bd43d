//! The file in which the marks outlast a crash.
//!
//! A wrong mark could let a short log win an election, so the marks have a checksum. A wrong cache id matches no cache,
//! and needs none.

use std::collections::BTreeMap;
use std::fmt::Write;

use milena_metadata::PartitionId;
use milena_protocol::Uuid;
use milena_records::crc32c;

use super::{Departure, Marks};

/// The file in the metadata log's directory. Kafka ignores it.
pub(crate) const MARKS_FILE: &str = "replica-evidence-checkpoint";
/// The checksum is stored as the cache id of a directory that cannot exist, because release 5100c318 rejects a
/// file with any other kind of line. That release writes no checksum.
const CHECKSUM_ID: Uuid = Uuid::ZERO;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MarksFile {
    /// The [cache id](milena_io::Disk::cache_id) of each log directory that has had no I/O error, by directory id.
    pub cache_ids: BTreeMap<Uuid, String>,
    /// The replicas that have any mark.
    pub replicas: BTreeMap<PartitionId, Marks>,
}

impl MarksFile {
    /// The file's text: like Kafka's checkpoints, a version, a count and one line for each entry.
    pub(crate) fn format(&self) -> String {
        let mut lines = format!("cache {CHECKSUM_ID} crc32c:{}\n", self.checksum());
        for (directory, cache_id) in &self.cache_ids {
            _ = writeln!(lines, "cache {directory} {cache_id}");
        }
        lines += &self.format_marks();
        format!("0\n{}\n{lines}", lines.lines().count())
    }

    fn checksum(&self) -> u32 {
        crc32c(self.format_marks().as_bytes())
    }

    fn format_marks(&self) -> String {
        let mut lines = String::new();
        for ((topic, index), marks) in &self.replicas {
            if marks.is_doubtful {
                _ = writeln!(lines, "doubtful {topic} {index}");
            }
            if let Some(high_watermark) = marks.incomplete {
                _ = writeln!(lines, "incomplete {topic} {index} {high_watermark}");
            }
            for (broker, Departure { broker_epoch, end_offset }) in &marks.departures {
                _ = writeln!(lines, "offline {topic} {index} {broker} {broker_epoch} {end_offset}");
            }
        }
        lines
    }

    /// `None` unless the whole text is valid.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (count, lines) = text.strip_prefix("0\n")?.split_once('\n')?;
        let mut file = Self::default();
        for line in lines.lines() {
            file.add_entry(&Vec::from_iter(line.split(' ')))?;
        }

        let checksum = file.cache_ids.remove(&CHECKSUM_ID).and_then(|it| it.strip_prefix("crc32c:")?.parse().ok());
        let is_intact = checksum.is_none_or(|checksum: u32| checksum == file.checksum());
        let is_whole = count.parse() == Ok(lines.lines().count()) && text.ends_with('\n');
        (is_intact && is_whole).then_some(file)
    }

    fn add_entry(&mut self, fields: &[&str]) -> Option<()> {
        if let ["cache", directory, cache_id] = fields {
            self.cache_ids.insert(directory.parse().ok()?, (*cache_id).to_owned());
            return Some(());
        }

        let [kind, topic, index, values @ ..] = fields else { return None };
        let marks = self.replicas.entry((topic.parse().ok()?, index.parse().ok()?)).or_default();
        match (*kind, values) {
            ("doubtful", []) => marks.is_doubtful = true,
            ("incomplete", [high_watermark]) => marks.incomplete = Some(high_watermark.parse().ok()?),
            ("offline", [broker, epoch, end]) => {
                let departure = Departure { broker_epoch: epoch.parse().ok()?, end_offset: end.parse().ok()? };
                marks.departures.insert(broker.parse().ok()?, departure);
            }
            _ => return None,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use milena_types::{BrokerEpoch, BrokerId, Offset};

    use super::*;

    fn file() -> MarksFile {
        let departure = Departure { broker_epoch: BrokerEpoch(70), end_offset: Offset(120) };
        let departures = [(BrokerId(3), departure)].into();
        let marks = Marks { is_doubtful: true, incomplete: Some(Offset(100)), departures };
        let cache_ids = [(Uuid::ONE, "boot:1:2".to_owned())].into();
        MarksFile { cache_ids, replicas: [((Uuid::ONE, 4), marks)].into() }
    }

    #[test]
    fn no_changed_bit_changes_a_mark() {
        let text = file().format();
        for bit in 0..text.len() * 7 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 7] ^= 1 << (bit % 7);
            let changed = String::from_utf8(bytes).unwrap();
            assert!(MarksFile::parse(&changed).is_none_or(|read| read.replicas == file().replicas), "{changed}");
        }
    }

    #[test]
    fn only_the_checksum_may_be_missing() {
        let without = |word| {
            let text = file().format();
            let lines = String::from_iter(text.split_inclusive('\n').skip(2).filter(|line| !line.contains(word)));
            MarksFile::parse(&format!("0\n4\n{lines}"))
        };
        assert_eq!(["crc32c", "doubtful", "incomplete"].map(without), [Some(file()), None, None]);
    }

    #[test]
    fn the_file_is_read_back_whole_or_not_at_all() {
        let text = file().format();
        assert_eq!(MarksFile::parse(&text), Some(file()));
        (0..text.len()).for_each(|len| assert_eq!(MarksFile::parse(&text[..len]), None, "{len} bytes"));
    }
}
