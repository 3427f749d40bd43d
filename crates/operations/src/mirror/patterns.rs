//! The names that each pattern of a mirror matches, and the patterns that are probably mistakes.

use milena_client::admin::TopicListing;
use milena_client::{Admin, Error};
use milena_config::mirror::NameFilter;

use super::Mirror;
use super::selection::filter;
use crate::{abbreviate, is_internal};

/// The scope of the names that a source has listed.
pub(super) const AT_SOURCE: &str = "that the login can see";
/// Apart from `.*`, the characters that suggest a regular expression.
const REGEX_CHARACTERS: [char; 12] = ['^', '$', '|', '(', ')', '[', ']', '{', '}', '+', '?', '\\'];

/// The effect of one pattern.
#[derive(Debug, Clone)]
pub struct PatternMatch {
    /// The command's flag for such a pattern.
    pub flag: &'static str,
    /// As it was given.
    pub pattern: String,
    /// The names that are copied because of it, or that an exclusion keeps from being copied.
    pub names: Vec<String>,
    /// Why it may not do what the user expects.
    pub warning: Option<String>,
}

/// The patterns of either topics or groups.
pub(super) struct Kind {
    plural: &'static str,
    include_flag: &'static str,
    exclude_flag: &'static str,
    select: fn(NameFilter, &[String]) -> Vec<String>,
}

pub(super) const TOPICS: Kind =
    Kind { plural: "topics", include_flag: "--topic", exclude_flag: "--exclude", select: select_topics };
pub(super) const GROUPS: Kind =
    Kind { plural: "groups", include_flag: "--group", exclude_flag: "--exclude-group", select: select_groups };

fn select_topics(topics: NameFilter, names: &[String]) -> Vec<String> {
    let mirror = Mirror { topics, ..Mirror::default() };
    names.iter().filter(|name| mirror.selects_topic(name)).cloned().collect()
}

fn select_groups(groups: NameFilter, names: &[String]) -> Vec<String> {
    names.iter().filter(|name| groups.matches(name)).cloned().collect()
}

impl Kind {
    /// Each pattern of `patterns`, applied to `names`. `scope` ends the phrase "the topics" in a warning.
    pub(super) fn matches(&self, patterns: &NameFilter, names: &[String], scope: &str) -> Vec<PatternMatch> {
        let selected_by = |pattern: &str| {
            (self.select)(NameFilter { included: vec![pattern.to_owned()], excluded: patterns.excluded.clone() }, names)
        };
        let included = (self.select)(filter(&patterns.included), names);
        let excluded_by = |pattern: &str| {
            let exclusion = filter(&[pattern.to_owned()]);
            Vec::from_iter(included.iter().filter(|name| exclusion.matches(name)).cloned())
        };

        let mut matches = Vec::new();
        for pattern in &patterns.included {
            let none = format!("selects none of the {} {scope}", self.plural);
            matches.push(PatternMatch::new(self.include_flag, pattern, &selected_by, &none));
        }
        for pattern in &patterns.excluded {
            let none = format!("excludes none of the {} {scope}", self.plural);
            matches.push(PatternMatch::new(self.exclude_flag, pattern, &excluded_by, &none));
        }
        matches
    }
}

impl PatternMatch {
    /// `none` is the predicate for a pattern without matches.
    fn new(flag: &'static str, pattern: &str, matching: &dyn Fn(&str) -> Vec<String>, none: &str) -> Self {
        let names = matching(pattern);

        // `orders.*` is also a good pattern for names with dots. It is suspect only if the two readings differ.
        let literal = filter(&[pattern.to_owned()]);
        let mut missed = matching(&pattern.replace(".*", "*"));
        missed.retain(|name| !literal.matches(name));

        let finding = if names.is_empty() {
            Some(none.to_owned())
        } else {
            (!missed.is_empty()).then(|| format!("does not match {}", abbreviate(&missed)))
        };
        let warning = finding.map(|finding| format!("`{pattern}` {finding}{}", syntax_advice(flag, pattern)));
        Self { flag, pattern: pattern.to_owned(), names, warning }
    }
}

/// The end of a warning.
fn syntax_advice(flag: &str, pattern: &str) -> String {
    let mut advice = String::new();
    if pattern.contains(".*") || pattern.contains(REGEX_CHARACTERS) {
        advice += "; a pattern is a name in which * stands for any text, not one of MirrorMaker's regular expressions";
    }
    if pattern.contains([',', '|']) {
        advice += &format!("; it is not a list, so repeat {flag} for each name");
    }
    advice
}

/// The topics that a mirror could select, sorted.
pub(super) async fn source_topics(source: &Admin) -> Result<Vec<TopicListing>, Error> {
    let mut topics = source.list_topics().await?;
    topics.retain(|topic| !is_internal(&topic.name, topic.internal));
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(topics)
}

/// The groups that the source lists, and those with offsets that `patterns` names in full, sorted.
pub(super) async fn source_groups(source: &Admin, patterns: &NameFilter) -> Result<Vec<String>, Error> {
    let mut groups = Vec::from_iter(source.list_groups(&[], &[]).await?.into_iter().map(|group| group.id));
    for name in patterns.included.iter().filter(|pattern| !pattern.contains('*')) {
        if !groups.contains(name) && source.committed_offsets(name).await.is_ok_and(|offsets| !offsets.is_empty()) {
            groups.push(name.clone());
        }
    }
    groups.sort();
    Ok(groups)
}
