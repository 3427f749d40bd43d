//! Finds the topic or group that an error is about, and the name that a mistyped one resembles. The candidates come from
//! the cluster's lists, so they are only names that the login may see.

use std::sync::OnceLock;

use futures_util::future::join_all;
use milena_client::{Client, Error, Target};
use milena_config::{definition, suggest};
use milena_operations::abbreviate;
use milena_protocol::ErrorCode;
use regex_lite::Regex;

use crate::invocation::{self, Invocation};
use crate::output::warn;
use crate::{patterns, probe};

/// The comparison is quadratic, and no topic's name is longer.
const MAX_NAME_BYTES: usize = 249;
const MIN_NEW_GROUP_BYTES: usize = 4;
/// The most edits that [`suggest::nearest`] accepts.
const MAX_DISTANCE: usize = 4;

const QUOTA_KEYS: [&str; 5] = [
    "producer_byte_rate",
    "consumer_byte_rate",
    "request_percentage",
    "controller_mutation_rate",
    "connection_creation_rate",
];

/// The known name that `name` is a typo of. `None` if `name` itself is known.
pub fn nearest<'k>(name: &str, known: impl Iterator<Item = &'k str>) -> Option<&'k str> {
    let similar = Vec::from_iter(known.filter(|it| it.len().abs_diff(name.len()) <= MAX_DISTANCE));
    if name.len() > MAX_NAME_BYTES || similar.contains(&name) {
        return None;
    }
    let other_case = similar.iter().copied().find(|it| it.eq_ignore_ascii_case(name));
    // A topic's config for a broker's or the reverse, or one without its unit. Another setting may be fewer edits away.
    let forms = [name.trim_start_matches("log.").to_owned(), format!("log.{name}"), format!("{name}.ms")];
    let other_form = similar.iter().copied().find(|it| forms.iter().any(|form| form == it));
    other_case.or(other_form).or_else(|| suggest::nearest(name, similar.into_iter()))
}

/// The end of a message about an unknown name. It is empty if no known name is near.
pub fn did_you_mean<'k>(name: &str, known: impl Iterator<Item = &'k str>) -> String {
    nearest(name, known).map(|near| format!("; did you mean {near}?")).unwrap_or_default()
}

/// Warns of a group that does not exist, if its name resembles one that does. The command would create it.
pub fn warn_of_mistyped_group(group: &str) {
    // New groups are often numbered, and one letter resembles every other.
    let stem = |name: &str| name.replace(|c: char| c.is_ascii_digit(), "");
    if group.len() >= MIN_NEW_GROUP_BYTES
        && let Some(near) = nearest(group, listed_groups().iter().map(String::as_str))
        && stem(near) != stem(group)
    {
        warn(&format!("group {group} does not exist yet; did you mean {near}?"));
    }
}

/// A sentence with the likely name, if `error` may come from a typo.
pub(super) fn advice(error: &anyhow::Error, cause: &Error) -> Option<String> {
    let Error::Broker { code, message } = cause else { return None };
    if let Some(advice) = message.as_deref().and_then(unknown_key) {
        return Some(advice);
    }

    let invocation = invocation::current()?;
    let (names, known) = match *code {
        // A new topic may well resemble another.
        ErrorCode::TOPIC_AUTHORIZATION_FAILED if invocation.command == "topic create" && !invocation.has("like") => {
            return None;
        }
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::TOPIC_AUTHORIZATION_FAILED => {
            (topics(error, invocation), listed_topics())
        }
        ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::GROUP_AUTHORIZATION_FAILED => {
            (groups(error, invocation), listed_groups())
        }
        _ => return None,
    };
    let (typed, near): (Vec<_>, Vec<_>) =
        names.iter().filter_map(|name| Some((name, nearest(name, known.iter().map(String::as_str))?))).unzip();
    (!near.is_empty()).then(|| format!("Instead of {}, did you mean {}?", abbreviate(typed), abbreviate(near)))
}

/// Kafka and Milena reject an unknown key with the same words.
fn unknown_key(message: &str) -> Option<String> {
    let names = |catalog: &'static definition::Catalog| Vec::from_iter(catalog.iter().map(|it| it.name));
    let (reason, key) = message.rsplit_once(' ')?;
    let known = match reason {
        "Unknown topic config name:" => names(definition::topic()),
        "Unknown group config name:" => names(definition::group()),
        "Unknown client metrics configuration:" => names(definition::client_metrics()),
        "Invalid configuration key" => QUOTA_KEYS.to_vec(),
        _ => return None,
    };
    nearest(key, known.into_iter()).map(|near| format!("Instead of {key}, did you mean {near}?"))
}

/// What the command has said about the error, such as `topic orders`.
pub(super) fn contexts(error: &anyhow::Error) -> Vec<String> {
    error.chain().take_while(|cause| !cause.is::<Error>()).map(ToString::to_string).collect()
}

/// The topic that the error names, or else those on the command line.
pub(super) fn topics(error: &anyhow::Error, invocation: &Invocation) -> Vec<String> {
    if let Some(Error::Partition { partition, .. }) = super::client_error(error) {
        return vec![partition.topic.to_string()];
    }

    let mention = Regex::new(r"(?:^| )topic ([\w.-]+)|(?:^| )(?:partition|offset of) ([\w.-]+)-\d+")
        .expect("the expression is valid");
    let named = contexts(error).iter().rev().find_map(|context| {
        let found = mention.captures(context)?;
        Some(found.get(1).or(found.get(2))?.as_str().to_owned())
    });
    let typed = invocation.topics().into_iter().filter(|text| !patterns::is_pattern(text));
    named.map_or_else(|| typed.map(str::to_owned).collect(), |name| vec![name])
}

/// The group that the error names, or else those on the command line. A group's name can be any text.
pub(super) fn groups(error: &anyhow::Error, invocation: &Invocation) -> Vec<String> {
    let contexts = contexts(error);
    let typed = invocation.groups();
    let is_named = |name: &&str| contexts.iter().any(|context| context.contains(&format!("group {name}")));
    let named = typed.iter().copied().filter(is_named).max_by_key(|name| name.len());
    match named.or_else(|| contexts.iter().find_map(|context| context.strip_prefix("group "))) {
        Some(name) => vec![name.to_owned()],
        None => typed.into_iter().map(str::to_owned).collect(),
    }
}

/// The topics that the login may list. The first call blocks.
pub(crate) fn listed_topics() -> &'static [String] {
    static NAMES: OnceLock<Vec<String>> = OnceLock::new();
    let list = async |client: Client| {
        let topics = client.admin().within(probe::TIMEOUT).list_topics().await.ok()?;
        Some(topics.into_iter().map(|topic| topic.name).collect())
    };
    NAMES.get_or_init(|| probe::run(|client| Box::pin(async move { list(client).await })).unwrap_or_default())
}

/// The groups that the login may list. The first call blocks.
fn listed_groups() -> &'static [String] {
    static NAMES: OnceLock<Vec<String>> = OnceLock::new();
    let list = |client| async move { tokio::time::timeout(probe::TIMEOUT, list_groups(client)).await.ok()? };
    NAMES.get_or_init(|| probe::run(|client| Box::pin(list(client))).unwrap_or_default())
}

async fn list_groups(client: Client) -> Option<Vec<String>> {
    // The list would wait for a dead broker until that is fenced.
    let cluster = client.cluster().await.ok()?;
    let checks = cluster.brokers().map(async |it| client.connection(Target::Broker(it.id)).await.err().map(|_| it.id));
    let dead = Vec::from_iter(join_all(checks).await.into_iter().flatten());

    let groups = client.admin().skipping(&dead).list_groups(&[], &[]).await.ok()?;
    Some(groups.into_iter().map(|group| group.id).collect())
}
