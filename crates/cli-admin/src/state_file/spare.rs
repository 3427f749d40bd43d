//! The section `spare`: the names that `--prune` leaves alone.

use std::collections::BTreeSet;

use anyhow::Result;
use milena_cli::patterns::{Regex, regex};
use milena_operations::SCHEMAS_TOPIC;

use super::source::Problem;
use super::yaml::{Node, Parsed, each};

const KEYS: [&str; 3] = ["topics", "subjects", "users"];
/// The topics that Streams, Connect and MirrorMaker create for their own state. Those of Connect are named by convention.
const DEFAULT_TOPICS: [&str; 7] = [
    "*-changelog",
    "*-repartition",
    "^.*-subscription-(registration|response)-topic$",
    "*-KTABLE-FK-JOIN-SUBSCRIPTION-*-topic",
    "^(.*[-_.])?(kafka)?connect([-_.].*)?[-_.](configs?|offsets?|status|statuses)([-_.].*)?$",
    "mm2-*.internal",
    "*.checkpoints.internal",
];
/// Limit on the patterns of all files, because each name in the cluster is compared with them.
const MAX_PATTERN_BYTES: usize = 64 << 10;

/// The flags for the names that `--prune` leaves alone.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Keeps these topics from --prune: a name, a pattern with * and ?, or a regular expression after ^; can be repeated.
    #[arg(long, value_name = "PATTERN", value_parser = topic_pattern)]
    spare: Vec<String>,
    /// Lets --prune delete the internal topics of Kafka Streams, Connect and MirrorMaker.
    #[arg(long)]
    no_default_spares: bool,
}

#[derive(Default)]
pub(super) struct Spared {
    /// Of topics, subjects and users.
    patterns: [Option<Regex>; 3],
    /// The topics of mirrors.
    copies: BTreeSet<String>,
}

impl Spared {
    /// Adds up the flags and the sections of all files.
    pub(super) fn new(flags: &Arguments, sections: &[&Node], problems: &mut Vec<Problem>) -> Result<Self> {
        regex(&flags.spare)?;
        let mut patterns = [flags.spare.clone(), Vec::new(), Vec::new()];
        patterns[0].extend(DEFAULT_TOPICS.map(str::to_owned).into_iter().filter(|_| !flags.no_default_spares));
        let mut bytes = 0;
        for section in sections {
            problems.extend(section.check_keys(&KEYS).err());
            for (key, patterns) in KEYS.iter().zip(&mut patterns) {
                let items = section.get(key).map(Node::one_or_many).unwrap_or_default();
                patterns.append(&mut each(Ok(items), problems, |item| parse_pattern(item, key, &mut bytes)));
            }
        }
        let [topics, subjects, users] = patterns.map(|texts| (!texts.is_empty()).then(|| regex(&texts)).transpose());
        Ok(Self { patterns: [topics?, subjects?, users?], copies: BTreeSet::new() })
    }

    pub(super) fn with_copies(&self, copies: &BTreeSet<String>) -> Self {
        Self { patterns: self.patterns.clone(), copies: copies.clone() }
    }

    fn matches(&self, index: usize, name: &str) -> bool {
        self.patterns[index].as_ref().is_some_and(|patterns| patterns.is_match(name))
    }

    pub(super) fn has_topic(&self, name: &str) -> bool {
        self.matches(0, name) || self.copies.contains(name)
    }

    /// The records of a spared topic need their schemas. All subjects of a copied registry are the source's.
    pub(super) fn has_subject(&self, name: &str) -> bool {
        let topic = name.strip_suffix("-key").or(name.strip_suffix("-value"));
        self.copies.contains(SCHEMAS_TOPIC) || self.matches(1, name) || topic.is_some_and(|topic| self.has_topic(topic))
    }

    pub(super) fn has_user(&self, name: &str) -> bool {
        self.matches(2, name)
    }
}

fn parse_pattern(node: &Node, key: &str, bytes: &mut usize) -> Parsed<String> {
    let pattern = node.string()?;
    *bytes += pattern.len() + 1;
    if *bytes > MAX_PATTERN_BYTES {
        return Err(node.problem(format!("the patterns are longer than {MAX_PATTERN_BYTES} bytes together")));
    }
    regex(std::slice::from_ref(&pattern)).map_err(|error| node.problem(error))?;
    if key == "topics" { topic_pattern(&pattern).map_err(|cause| node.problem(cause)) } else { Ok(pattern) }
}

/// A pattern that cannot match would leave its topics to be deleted.
fn topic_pattern(text: &str) -> Result<String, &'static str> {
    let is_glob = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-*?".contains(c));
    let cause = "no topic can match it; give each pattern separately, and begin a regular expression with ^";
    // Kafka's tools take `.*` for any text, and sparing too much is the smaller harm.
    if text.starts_with('^') { Ok(text.to_owned()) } else { is_glob.then(|| text.replace(".*", "*")).ok_or(cause) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_topics_of_streams_and_connect_are_spared_with_their_subjects() {
        let spared = Spared::new(&Arguments { spare: vec![], no_default_spares: false }, &[], &mut vec![]).unwrap();
        let internal = "a-s-changelog a-s-repartition a-j-subscription-response-topic connect-configs _connect-status \
            a-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-0000000006-topic connect-cluster-offsets my_connect_statuses \
            connect-offsets-prod mm2-offsets.a.internal a.checkpoints.internal";
        for name in internal.split(' ') {
            assert!(spared.has_topic(name) && spared.has_subject(&format!("{name}-key")), "{name}");
            assert!(!spared.has_user(name), "{name}");
        }
        for name in
            ["changelog", "a-changelog-2", "order-status", "connection-status", "disconnect-status", "connect-events"]
        {
            assert!(!spared.has_topic(name) && !spared.has_subject(&format!("{name}-value")), "{name}");
        }
    }

    #[test]
    fn the_subjects_of_a_copied_topic_or_registry_are_spared() {
        for (copy, expected) in [("t", [true, false]), (SCHEMAS_TOPIC, [true, true])] {
            let spared = Spared::default().with_copies(&[copy.to_owned()].into());
            assert_eq!(["t-value", "other"].map(|name| spared.has_subject(name)), expected, "{copy}");
        }
    }
}
