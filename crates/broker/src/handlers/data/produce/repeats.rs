//! Duplicates in a request. The last entry for a partition wins, and each topic appears once in the response.

use std::collections::HashMap;

use milena_protocol::messages::produce_request::TopicProduceData;
use milena_protocol::{Uuid, reused};

use super::plan::{ProducePart, Topic};

/// Whether a topic, or a partition within one topic entry, appears twice. Ordinary clients never send duplicates.
pub(super) fn are_in(topics: &[TopicProduceData<'_>]) -> bool {
    let has_repeats = |topic: &TopicProduceData<'_>| {
        let indexes = topic.partition_data.iter().map(|data| data.index);
        indexes.len() > 1 && has_duplicates(&mut reused!(i32).with(indexes))
    };
    let keys = topics.iter().map(|topic| (&*topic.name, topic.topic_id));
    topics.iter().any(has_repeats) || (keys.len() > 1 && has_duplicates(&mut reused!((&'static str, Uuid)).with(keys)))
}

fn has_duplicates(keys: &mut [impl Ord]) -> bool {
    keys.sort_unstable();
    keys.windows(2).any(|pair| pair[0] == pair[1])
}

/// Assigns each topic of one request its index in the response, and marks the parts that a later one supersedes.
/// `parts` is all parts of the plan.
pub(super) fn mark(topics: &mut [Topic], parts: &mut [ProducePart]) {
    let mut responses = HashMap::new();
    for topic in topics.iter_mut() {
        let next = responses.len();
        topic.response_index = *responses.entry((topic.name.as_str().to_owned(), topic.id)).or_insert(next);
    }

    let mut last = HashMap::new();
    for topic in topics.iter() {
        for at in topic.parts.clone() {
            if let Some(before) = last.insert((topic.response_index, parts[at].index), at) {
                parts[before].replaced = true;
            }
        }
    }
}
