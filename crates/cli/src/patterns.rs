//! Topic patterns: a glob with `*` and `?`, or as in librdkafka a regular expression that starts with `^`. No topic name
//! has these characters.

use std::sync::Once;

use anyhow::{Context, Result};
use milena_client::Admin;
use milena_client::admin::TopicListing;
use milena_operations::is_internal;
pub use regex_lite::Regex;

use crate::failure::{NotFound, names, usage};
use crate::output::warn;

/// Whether an argument is a pattern rather than a name.
pub fn is_pattern(text: &str) -> bool {
    text.starts_with('^') || text.contains(['*', '?'])
}

/// One expression for the whole names that match any of these names and patterns.
pub fn regex(texts: &[String]) -> Result<Regex> {
    let alternatives = texts.iter().map(|text| match text.starts_with('^') {
        true => format!("(?:{}).*", milena_re2::escape_hyphens(text)),
        false => regex_lite::escape(text).replace("\\*", ".*").replace("\\?", "."),
    });
    Regex::new(&format!("^(?:{})$", Vec::from_iter(alternatives).join("|")))
        .map_err(|error| usage!("`{}`: {error}", texts.join(" ")))
}

/// The topics that match, or all without `texts`, sorted. Internal topics need `internal` or their exact name.
pub async fn list(admin: &Admin, texts: &[String], internal: bool) -> Result<Vec<TopicListing>> {
    let regex = regex(texts)?;
    let mut topics = admin.list_topics().await.context("listing topics")?;
    // `top` lists the topics for each update.
    static WARNINGS: Once = Once::new();
    if texts.iter().any(|text| !is_pattern(text)) {
        WARNINGS.call_once(|| warn_of_typos(texts, &topics));
    }

    topics.retain(|it| {
        texts.contains(&it.name)
            || (internal || !is_internal(&it.name, it.internal)) && (texts.is_empty() || regex.is_match(&it.name))
    });
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(topics)
}

fn warn_of_typos(texts: &[String], topics: &[TopicListing]) {
    for name in texts.iter().filter(|text| !is_pattern(text)) {
        if let Some(near) = names::nearest(name, topics.iter().map(|topic| &*topic.name)) {
            warn(&format!("no topic is named {name}; did you mean {near}?"));
        }
    }
}

/// Replaces each pattern with the names that it matches. Other arguments stay.
///
/// # Errors
/// A pattern is invalid or matches nothing.
pub async fn expand(admin: &Admin, texts: &[String]) -> Result<Vec<String>> {
    expand_or_skip(admin, texts, false).await
}

/// As [`expand`]. With `skip_unmatched`, a pattern may match nothing.
pub async fn expand_or_skip(admin: &Admin, texts: &[String], skip_unmatched: bool) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for text in texts {
        if !is_pattern(text) {
            names.push(text.clone());
            continue;
        }
        let mut matches = list(admin, std::slice::from_ref(text), false).await?;
        if matches.is_empty() && !skip_unmatched {
            return Err(NotFound(format!("no topic matches `{text}`; a regular expression must start with ^")).into());
        }
        matches.retain(|topic| !texts.contains(&topic.name) && !names.contains(&topic.name));
        names.extend(matches.into_iter().map(|topic| topic.name));
    }
    Ok(names)
}
