//! Finds the mirror and the topics that a command names.

use milena_client::Admin;
use milena_client::admin::TopicListing;
use milena_config::mirror::NameFilter;

use super::{MirrorError, MirrorReport, Report, TopicReport};
use crate::is_internal;

impl Report {
    /// Fails if the cluster has no mirroring.
    pub fn check_support(&self) -> Result<(), MirrorError> {
        if self.is_supported { Ok(()) } else { Err(MirrorError::Unsupported) }
    }

    /// The mirror with this name.
    pub fn mirror(&self, name: &str) -> Result<&MirrorReport, MirrorError> {
        self.check_support()?;
        let missing = || MirrorError::NotFound(format!("there is no mirror {name}; see `milena mirror list`"));
        self.mirrors.get(name).ok_or_else(missing)
    }

    /// The topics of a mirror that match any pattern, or all of them without patterns.
    pub(super) fn select(&self, name: &str, patterns: &[String]) -> Result<Vec<&TopicReport>, MirrorError> {
        let topics = self.topics_of(self.mirror(name)?).collect();
        matching(topics, patterns, |topic| &topic.name, &format!("mirror {name}"))
    }

    /// The end of the newest metadata that a broker has.
    pub(super) fn metadata_offset(&self) -> i64 {
        self.metadata_offsets.values().copied().max().unwrap_or(0)
    }
}

/// The topics of a cluster that match any pattern, by name. Internal topics never match.
pub(super) async fn local_topics(target: &Admin, patterns: &[String]) -> Result<Vec<TopicListing>, MirrorError> {
    let mut topics = target.list_topics().await?;
    topics.retain(|topic| !is_internal(&topic.name, topic.internal));
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    matching(topics, patterns, |topic| &topic.name, "this cluster")
}

pub(super) fn filter(patterns: &[String]) -> NameFilter {
    NameFilter { included: patterns.to_vec(), excluded: Vec::new() }
}

/// The patterns that match none of the names.
pub(super) fn unmatched<'p, 'n>(
    patterns: &'p [String],
    names: impl Iterator<Item = &'n str> + Clone,
) -> Vec<&'p String> {
    let is_unmatched = |pattern: &&String| {
        let filter = filter(std::slice::from_ref(*pattern));
        !names.clone().any(|name| filter.matches(name))
    };
    patterns.iter().filter(is_unmatched).collect()
}

fn matching<T>(
    mut items: Vec<T>,
    patterns: &[String],
    name: fn(&T) -> &str,
    owner: &str,
) -> Result<Vec<T>, MirrorError> {
    let filter = filter(patterns);
    items.retain(|item| filter.matches(name(item)));
    match unmatched(patterns, items.iter().map(name)).first() {
        Some(pattern) => Err(MirrorError::NotFound(format!("{owner} has no topic that matches `{pattern}`"))),
        None => Ok(items),
    }
}
