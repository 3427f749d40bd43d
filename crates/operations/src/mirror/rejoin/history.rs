//! The old records that only the rejoining cluster has. Following the source's log start or retention would delete them,
//! and no record shows whether the source has dropped them on purpose. So the operator decides.

use milena_config::Overrides;

use crate::mirror::logs::{CLEANUP_POLICY, RETENTION_BYTES, RETENTION_MS, is_compacted, limit};

/// What a rejoin does about records that the source no longer has, or keeps for a shorter time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum History {
    /// They are an obstacle.
    #[default]
    Undecided,
    /// The topics keep their own log start, retention and cleanup policy.
    Keep,
    /// The topics follow the source's.
    Delete,
}

/// The adopted config that would delete records which the local configs keep, as `KEY=VALUE`. The mirror's `overrides`
/// are the operator's choice.
pub(super) fn stricter_config(local: &Overrides, adopted: &Overrides, overrides: &Overrides) -> Option<String> {
    let is_lower = |key: &&str| limit(adopted, key).is_some_and(|new| limit(local, key).is_none_or(|old| new < old));
    let compacts = (is_compacted(adopted) && !is_compacted(local)).then_some(CLEANUP_POLICY);
    let mut stricter = [RETENTION_MS, RETENTION_BYTES].into_iter().filter(is_lower).chain(compacts);
    stricter.find(|key| !overrides.contains_key(*key)).map(|key| format!("{key}={}", adopted[key]))
}

/// The adopted limits that keep more than the local ones.
pub(super) fn longer_limits<'a>(
    local: &'a Overrides,
    adopted: &'a Overrides,
) -> impl Iterator<Item = (&'static str, &'a str)> {
    [RETENTION_MS, RETENTION_BYTES].into_iter().filter_map(|key| {
        let (old, text) = (limit(local, key)?, adopted.get(key)?);
        text.parse().is_ok_and(|new: i64| new < 0 || new > old).then_some((key, text.as_str()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `P`, `T` and `B` abbreviate the keys.
    fn parse(text: &str) -> Overrides {
        let text = text.replace('P', CLEANUP_POLICY).replace('T', RETENTION_MS).replace('B', RETENTION_BYTES);
        text.split(' ').filter_map(|it| it.split_once('=')).map(|(key, value)| (key.into(), value.into())).collect()
    }

    #[test]
    fn only_a_limit_that_keeps_more_is_longer() {
        for (local, adopted, expected) in [
            ("P=delete T=5 B=9", "T=6 B=-1", "T=6 B=-1"),
            ("P=delete T=5 B=9", "T=5 B=8", ""),
            ("P=delete T=-1 B=9", "T=7", ""),
            ("P=compact T=5", "T=6", ""),
        ] {
            let (local, adopted) = (parse(local), parse(adopted));
            let longer = longer_limits(&local, &adopted).map(|(key, value)| (key.into(), value.into()));
            assert_eq!(Overrides::from_iter(longer), parse(expected), "{local:?}; {adopted:?}");
        }
    }

    #[test]
    fn only_a_config_that_deletes_more_is_stricter() {
        for (local, source, overrides, expected) in [
            ("P=delete T=5 B=-1", "P=delete T=5 B=-1", "", None),
            ("P=delete T=5 B=9", "P=delete T=-1 B=10", "", None),
            ("P=delete T=5", "P=delete T=4", "", Some("retention.ms=4")),
            ("P=delete T=-1", "P=delete T=4", "", Some("retention.ms=4")),
            ("P=delete T=5", "P=delete T=4", "T=3", None),
            ("P=delete B=-1", "P=delete B=9", "T=3", Some("retention.bytes=9")),
            ("P=compact T=5", "P=compact T=4", "", None),
            ("P=compact T=5", "P=compact,delete T=5", "", Some("retention.ms=5")),
            ("P=delete T=5", "P=compact T=5", "", Some("cleanup.policy=compact")),
            ("P=delete T=5", "", "", None),
        ] {
            let stricter =
                stricter_config(&parse(local), &parse(&format!("{local} {source} {overrides}")), &parse(overrides));
            assert_eq!(stricter.as_deref(), expected, "{local}; {source}");
        }
    }
}
