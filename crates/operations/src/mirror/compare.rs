//! Compares two logs record by record, whatever their batches and codecs are.

use std::fmt;

/// A record or a transaction marker. Its contents are hashes, so that no output can show them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub offset: i64,
    /// Where a log ends that keeps only whole batches up to this record.
    pub boundary: i64,
    pub timestamp: i64,
    pub key: u64,
    pub value: u64,
    pub headers: u64,
    /// The producer id, in a transaction. With the markers, it decides whether the record is committed.
    pub transaction: Option<i64>,
    /// The key of a marker has the outcome.
    pub is_marker: bool,
}

/// The respect in which two logs differ at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "`Difference` displays their meaning")]
pub enum Field {
    OnlyHere,
    OnlyAtSource,
    Transaction,
    Key,
    Value,
    Headers,
    Timestamp,
    Partition,
}

/// The first difference between two logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Difference {
    /// Where they differ.
    pub offset: i64,
    /// How they differ.
    pub field: Field,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self.field {
            Field::OnlyHere => "the source lacks the record",
            Field::OnlyAtSource => "this cluster lacks the record",
            Field::Transaction => "the transactions differ",
            Field::Key => "the keys differ",
            Field::Value => "the values differ",
            Field::Headers => "the headers differ",
            Field::Timestamp => "the timestamps differ",
            Field::Partition => return f.write_str("the source has no such partition"),
        };
        write!(f, "{text} at offset {}", self.offset)
    }
}

/// The comparison of a range of offsets, up to the first difference.
#[derive(Debug, Clone, Default)]
pub(super) struct Comparison {
    /// Whether either side may have compacted a record away.
    pub is_compacted: bool,
    /// The higher of the two log start offsets. Retention can raise it at any time.
    pub start: i64,
    /// The equal records, without markers.
    pub equal: u64,
    /// The last equal record or marker, as the target has it.
    pub last_equal: Option<Entry>,
    /// The records and markers that one side has removed.
    pub removed: u64,
    pub difference: Option<Difference>,
}

impl Comparison {
    /// Takes the next entry of each log. Returns the offset that is done, or `None` at the end or at a difference.
    pub(super) fn step(&mut self, local: Option<Entry>, source: Option<Entry>) -> Option<i64> {
        let offset = local.iter().chain(&source).map(|entry| entry.offset).min()?;
        let field = match [local, source].map(|entry| entry.filter(|entry| entry.offset == offset)) {
            [Some(local), Some(source)] => local.differs_from(&source).or_else(|| {
                self.equal += u64::from(!local.is_marker);
                self.last_equal = Some(local);
                None
            }),
            _ if self.is_compacted || offset < self.start => {
                self.removed += 1;
                None
            }
            [Some(_), None] => Some(Field::OnlyHere),
            [None, _] => Some(Field::OnlyAtSource),
        };
        self.difference = field.map(|field| Difference { offset, field });
        field.is_none().then_some(offset)
    }
}

impl Entry {
    fn differs_from(&self, other: &Self) -> Option<Field> {
        let fields = [
            (Field::Transaction, self.is_marker != other.is_marker || self.transaction != other.transaction),
            (if self.is_marker { Field::Transaction } else { Field::Key }, self.key != other.key),
            (Field::Value, self.value != other.value),
            (Field::Headers, self.headers != other.headers),
            (Field::Timestamp, self.timestamp != other.timestamp),
        ];
        // A marker means only its producer and its outcome.
        fields
            .into_iter()
            .take(if self.is_marker { 2 } else { fields.len() })
            .find_map(|(field, differs)| differs.then_some(field))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_makes_a_difference_also_with_compaction() {
        let record = Entry::default();
        let marker = Entry { is_marker: true, ..record };
        for (local, source, field) in [
            (record, Entry { boundary: 1, ..record }, None),
            (record, Entry { key: 1, ..record }, Some(Field::Key)),
            (record, Entry { value: 1, ..record }, Some(Field::Value)),
            (record, Entry { headers: 1, ..record }, Some(Field::Headers)),
            (record, Entry { timestamp: 1, ..record }, Some(Field::Timestamp)),
            (record, Entry { transaction: Some(0), ..record }, Some(Field::Transaction)),
            (marker, Entry { value: 1, timestamp: 1, ..marker }, None),
            (record, marker, Some(Field::Transaction)),
            (marker, Entry { key: 1, ..marker }, Some(Field::Transaction)),
        ] {
            let mut comparison = Comparison { is_compacted: true, ..Default::default() };
            assert_eq!(comparison.step(Some(local), Some(source)).is_some(), field.is_none());
            assert_eq!(comparison.difference.map(|it| it.field), field);
            assert_eq!(comparison.equal, u64::from(field.is_none() && !local.is_marker));
        }
    }

    #[test]
    fn only_compaction_and_retention_excuse_a_missing_record() {
        let at = |offset| Some(Entry { offset, ..Default::default() });
        for (is_compacted, start, local, source, field) in [
            (false, 5, at(5), at(6), Some(Field::OnlyHere)),
            (false, 5, None, at(5), Some(Field::OnlyAtSource)),
            (false, 6, at(5), at(6), None),
            (true, 0, at(6), at(5), None),
        ] {
            let mut comparison = Comparison { is_compacted, start, ..Default::default() };
            assert_eq!(comparison.step(local, source), field.is_none().then_some(5));
            assert_eq!(comparison.difference, field.map(|field| Difference { offset: 5, field }));
            assert_eq!(comparison.removed, u64::from(field.is_none()));
        }
    }
}
