//! The file in which the marks outlast a crash.

use std::collections::BTreeMap;
use std::fmt::Write;

use milena_metadata::PartitionId;
use milena_protocol::Uuid;

use super::{Departure, Marks};

/// The file in the metadata log's directory. Kafka ignores it.
pub(crate) const MARKS_FILE: &str = "replica-evidence-checkpoint";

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
        let mut lines = String::new();
        for (directory, cache_id) in &self.cache_ids {
            _ = writeln!(lines, "cache {directory} {cache_id}");
        }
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
        format!("0\n{}\n{lines}", lines.lines().count())
    }

    /// `None` unless the whole text is valid.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (count, lines) = text.strip_prefix("0\n")?.split_once('\n')?;
        let mut file = Self::default();
        for line in lines.lines() {
            file.add_entry(&Vec::from_iter(line.split(' ')))?;
        }
        (count.parse() == Ok(lines.lines().count()) && text.ends_with('\n')).then_some(file)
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

    #[test]
    fn the_file_is_read_back_whole_or_not_at_all() {
        let departure = Departure { broker_epoch: BrokerEpoch(70), end_offset: Offset(120) };
        let departures = [(BrokerId(3), departure)].into();
        let marks = Marks { is_doubtful: true, incomplete: Some(Offset(100)), departures };
        let cache_ids = [(Uuid::ONE, "boot:1:2".to_owned())].into();
        let file = MarksFile { cache_ids, replicas: [((Uuid::ONE, 4), marks)].into() };
        let text = file.format();
        assert_eq!(MarksFile::parse(&text), Some(file));
        (0..text.len()).for_each(|len| assert_eq!(MarksFile::parse(&text[..len]), None, "{len} bytes"));
    }
}
