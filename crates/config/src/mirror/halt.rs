//! The reasons of halts. The metadata log has them as text, which other releases read, so **the texts are frozen**.

use milena_types::Offset;

/// Why a partition stops copying.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each has its text")]
pub enum Halt {
    #[error("the source has a different record at offset {0}")]
    Diverged(Offset),
    #[error("the source ends at offset {source_end}, below this log's end at {log_end}")]
    Ahead { source_end: Offset, log_end: Offset },
    #[error("the source's leader epochs show that it has truncated its log at offset {0}")]
    Truncated(Offset),
    #[error("the topic was deleted at the source")]
    Deleted,
    #[error("the topic was deleted and created again at the source, which gave it a new id")]
    Recreated,
    #[error("the source's topic no longer has this partition")]
    NoPartition,
    #[error("the transaction at offset {0} is still open here, and the source has no marker for it")]
    MissingMarker(Offset),
    #[error(
        "the source has compacted offset {0} while the copy was behind for longer than delete.retention.ms, so a tombstone or marker may be gone"
    )]
    MissingTombstone(Offset),
    #[error("the source continues at offset {0}, and the gap before it is too large to fill")]
    Gap(Offset),
}

impl Halt {
    /// The inverse of `to_string`. `None` for the reason of a later release.
    pub fn parse(text: &str) -> Option<Self> {
        let mut offsets = text.split([' ', ',']).filter_map(|word| word.parse().ok());
        let first: Offset = offsets.next().unwrap_or_default();
        let second = offsets.next().unwrap_or_default();

        let candidates = [
            Self::Diverged(first),
            Self::Ahead { source_end: first, log_end: second },
            Self::Truncated(first),
            Self::Deleted,
            Self::Recreated,
            Self::NoPartition,
            Self::MissingMarker(first),
            Self::MissingTombstone(first),
            Self::Gap(first),
        ];
        candidates.into_iter().find(|halt| halt.to_string() == text)
    }

    /// The offset at which the source has truncated its log, if that is the reason.
    pub fn truncation(self) -> Option<Offset> {
        if let Self::Truncated(offset) = self { Some(offset) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_texts_are_read() {
        let at = Offset(7);
        let released = [
            ("the source has a different record at offset 7", Halt::Diverged(at)),
            ("the source ends at offset 7, below this log's end at 9", Halt::Ahead { source_end: at, log_end: at + 2 }),
            ("the source's leader epochs show that it has truncated its log at offset 7", Halt::Truncated(at)),
            ("the topic was deleted at the source", Halt::Deleted),
            ("the topic was deleted and created again at the source, which gave it a new id", Halt::Recreated),
            ("the source's topic no longer has this partition", Halt::NoPartition),
            (
                "the transaction at offset 7 is still open here, and the source has no marker for it",
                Halt::MissingMarker(at),
            ),
            (
                "the source has compacted offset 7 while the copy was behind for longer than delete.retention.ms, so a \
                 tombstone or marker may be gone",
                Halt::MissingTombstone(at),
            ),
            ("the source continues at offset 7, and the gap before it is too large to fill", Halt::Gap(at)),
        ];
        for (text, halt) in released {
            assert_eq!(Halt::parse(text), Some(halt), "{text}");
        }
        assert_eq!(Halt::parse("a later reason at offset 7"), None);
    }
}
