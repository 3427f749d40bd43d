//! DeleteTopics. Topics are identified by name up to version 5, and by name or id from version 6.

use std::borrow::Cow;
use std::collections::HashSet;

use milena_acl::Operation;
use milena_protocol::messages::delete_topics_response::DeletableTopicResult;
use milena_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse, RemoveTopicRecord};
use milena_protocol::{ErrorCode, Str, Uuid};

use crate::error::ApiError;
use crate::limits::check_records;
use crate::view::{Records, View};

/// Handles a DeleteTopics request of `version`. A topic that is listed twice is not deleted.
///
/// Kafka returns results in no particular order. Here errors come first.
pub(crate) fn delete_topics<'a>(
    view: View<'_>,
    request: &DeleteTopicsRequest<'a>,
    version: i16,
) -> (Records, DeleteTopicsResponse<'a>) {
    let (records, responses) = decide(view, request, version).unwrap_or_else(|code| {
        let named = request.topic_names.iter().map(|name| (Some(name.clone()), Uuid::ZERO));
        let topics = named.chain(request.topics.iter().map(|t| (t.name.clone(), t.topic_id)));
        (Vec::new(), topics.map(|(name, id)| result(name, id, &ApiError::code(code))).collect())
    });
    (records, DeleteTopicsResponse { responses, throttle_time_ms: view.throttle_ms() })
}

type Results<'a> = Vec<DeletableTopicResult<'a>>;

fn decide<'a>(
    view: View<'_>,
    request: &DeleteTopicsRequest<'a>,
    version: i16,
) -> Result<(Records, Results<'a>), ErrorCode> {
    if !view.config.delete_topic_enable() {
        let disabled = if version < 3 { ErrorCode::INVALID_REQUEST } else { ErrorCode::TOPIC_DELETION_DISABLED };
        return Err(disabled);
    }
    let mut results = Vec::new();
    let named = RequestedTopics::of(request, &mut results);
    if named.is_empty() {
        return Ok((Vec::new(), results));
    }
    if request.timeout_ms <= 0 {
        return Err(ErrorCode::REQUEST_TIMED_OUT);
    }
    let to_delete = named.resolve(view, &mut results);
    let mut records = Vec::with_capacity(to_delete.len());
    for (topic_id, name) in to_delete {
        let partitions = view.image.topics().get_by_id(topic_id).map_or(0, |topic| topic.partitions.len());
        let deleted = view.charge(partitions).map(|()| records.push(RemoveTopicRecord { topic_id }.into()));
        results.push(result(Some(name), topic_id, &deleted.err().unwrap_or(ApiError::code(ErrorCode::NONE))));
    }
    check_records(&records).map_err(|error| error.code)?;
    Ok((records, results))
}

fn result<'a>(name: Option<Str<'a>>, topic_id: Uuid, error: &ApiError) -> DeletableTopicResult<'a> {
    DeletableTopicResult { name, topic_id, error_code: error.code.0, error_message: error.message.clone() }
}

fn invalid<'a>(name: Option<Str<'a>>, topic_id: Uuid, message: &'static str) -> DeletableTopicResult<'a> {
    result(name, topic_id, &ApiError::new(ErrorCode::INVALID_REQUEST, message))
}

/// The distinct names or ids of a request, with duplicates tracked separately.
struct Distinct<T> {
    items: Vec<T>,
    seen: HashSet<T>,
    duplicates: HashSet<T>,
}

impl<T: Clone + Eq + std::hash::Hash> Distinct<T> {
    fn new() -> Self {
        Self { items: Vec::new(), seen: HashSet::new(), duplicates: HashSet::new() }
    }

    fn add(&mut self, item: T) {
        if self.seen.insert(item.clone()) {
            self.items.push(item);
        } else {
            self.duplicates.insert(item);
        }
    }

    /// Yields each distinct item and whether it was duplicated.
    fn iter(&self) -> impl Iterator<Item = (&T, bool)> {
        self.items.iter().map(|item| (item, self.duplicates.contains(item)))
    }

    fn unique(&self) -> impl Iterator<Item = &T> {
        self.iter().filter(|(_, duplicates)| !duplicates).map(|(item, _)| item)
    }
}

struct RequestedTopics<'a> {
    names: Distinct<Str<'a>>,
    ids: Distinct<Uuid>,
}

impl<'a> RequestedTopics<'a> {
    /// Collects the request's names and ids. Adds an error to `results` for each invalid or duplicate entry.
    fn of(request: &DeleteTopicsRequest<'a>, results: &mut Results<'a>) -> Self {
        let (mut names, mut ids) = (Distinct::new(), Distinct::new());
        request.topic_names.iter().for_each(|name| names.add(name.clone()));
        for topic in &request.topics {
            match (&topic.name, topic.topic_id) {
                (None, Uuid::ZERO) => {
                    results.push(invalid(None, Uuid::ZERO, "Neither topic name nor id were specified."));
                }
                (None, id) => ids.add(id),
                (Some(name), Uuid::ZERO) => names.add(name.clone()),
                (Some(name), id) => {
                    results.push(invalid(Some(name.clone()), id, "You may not specify both topic name and topic id."));
                }
            }
        }
        for (name, _) in names.iter().filter(|(_, duplicates)| *duplicates) {
            results.push(invalid(Some(name.clone()), Uuid::ZERO, "Duplicate topic name."));
        }
        for (id, _) in ids.iter().filter(|(_, duplicates)| *duplicates) {
            results.push(invalid(None, *id, "Duplicate topic id."));
        }
        Self { names, ids }
    }

    /// Whether the request has no valid entry.
    fn is_empty(&self) -> bool {
        self.names.unique().next().is_none() && self.ids.unique().next().is_none()
    }

    /// Returns the topics to delete, excluding any topic listed by both id and name.
    fn resolve(&self, view: View<'_>, results: &mut Results<'a>) -> Vec<(Uuid, Str<'a>)> {
        let mut to_delete: Vec<(Uuid, Str<'a>)> = Vec::new();
        let is_visible =
            |name: &str| view.caller.may_on_cluster(Operation::Delete) || view.caller.may_describe_topic(name);
        let is_denied = |name: &str| view.caller.cluster_or_topic(Operation::Delete, name).is_err();
        let denial = ApiError::described(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        for id in self.ids.unique() {
            match view.image.topics().get_by_id(*id) {
                Some(topic) if is_denied(&topic.name) => {
                    results.push(result(is_visible(&topic.name).then(|| topic.name.to_string().into()), *id, &denial));
                }
                Some(topic) => to_delete.push((*id, Cow::Owned(topic.name.to_string()))),
                None => {
                    let message = "This server does not host this topic ID.";
                    results.push(result(None, *id, &ApiError::new(ErrorCode::UNKNOWN_TOPIC_ID, message)));
                }
            }
        }
        let mut twice: HashSet<Uuid> = self.ids.duplicates.clone();
        for name in self.names.unique() {
            let topic = view.image.topics().get(name);
            // Describe is enough to learn that a topic does not exist.
            if (topic.is_some() && is_denied(name))
                || (!is_visible(name) && view.caller.topic(Operation::Describe, name).is_err())
            {
                results.push(result(Some(name.clone()), Uuid::ZERO, &denial));
                continue;
            }
            let Some(topic) = topic else {
                let message = "This server does not host this topic-partition.";
                let error = ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message);
                results.push(result(Some(name.clone()), Uuid::ZERO, &error));
                continue;
            };
            if self.ids.seen.contains(&topic.id) {
                twice.insert(topic.id);
                let message = "The provided topic name maps to an ID that was already supplied.";
                results.push(invalid(Some(name.clone()), topic.id, message));
            } else {
                to_delete.push((topic.id, name.clone()));
            }
        }
        to_delete.retain(|(id, _)| !twice.contains(id));
        to_delete
    }
}

#[cfg(test)]
mod tests {
    use milena_io::SimRng;
    use milena_protocol::messages::delete_topics_request::DeleteTopicState;

    use super::*;
    use crate::testing::{TestNode, config, create_request};
    use crate::topics::create::create_topics;

    /// A node that has the topics `t` and `u`, and their ids.
    fn node() -> (TestNode, Uuid, Uuid) {
        let mut node = TestNode::new();
        for (seed, name) in [(1, "t"), (2, "u")] {
            let records = create_topics(node.view(), &create_request(name, -1), &mut SimRng::new(seed)).0;
            node.commit(&records);
        }
        let id = |name| node.image.topics().get(name).unwrap().id;
        let (t, u) = (id("t"), id("u"));
        (node, t, u)
    }

    fn by_state(topics: &[(Option<&'static str>, Uuid)]) -> DeleteTopicsRequest<'static> {
        let state = |(name, topic_id): &(Option<&'static str>, Uuid)| DeleteTopicState {
            name: name.map(Cow::Borrowed),
            topic_id: *topic_id,
        };
        DeleteTopicsRequest { topics: topics.iter().map(state).collect(), topic_names: Vec::new(), timeout_ms: 1 }
    }

    fn by_name(names: &[&'static str]) -> DeleteTopicsRequest<'static> {
        let topic_names = names.iter().map(|name| Cow::Borrowed(*name)).collect();
        DeleteTopicsRequest { topic_names, timeout_ms: 1, ..DeleteTopicsRequest::default() }
    }

    /// Returns the name, id and error code of each result, and the number of deleted topics.
    fn decide_on(node: &TestNode, request: &DeleteTopicsRequest<'_>) -> (Vec<(String, Uuid, i16)>, usize) {
        let (records, response) = delete_topics(node.view(), request, 6);
        let summary =
            |r: &DeletableTopicResult<'_>| (r.name.clone().unwrap_or_default().into(), r.topic_id, r.error_code);
        (response.responses.iter().map(summary).collect(), records.len())
    }

    #[test]
    fn topics_are_deleted_by_name_and_by_id() {
        let (mut node, t, u) = node();
        let request = by_state(&[(None, t), (Some("u"), Uuid::ZERO)]);
        let (records, response) = delete_topics(node.view(), &request, 6);
        let responses: Vec<_> =
            response.responses.iter().map(|r| (r.name.as_deref(), r.topic_id, r.error_code)).collect();
        assert_eq!(responses, [(Some("t"), t, 0), (Some("u"), u, 0)]);
        assert!(response.responses.iter().all(|r| r.error_message.is_none()));
        node.commit(&records);
        assert!(node.image.topics().is_empty());
    }

    #[test]
    fn unknown_topics_are_rejected() {
        let (node, ..) = node();
        let id = Uuid::from_bytes([9; 16]);
        let request = by_state(&[(None, id), (Some("no"), Uuid::ZERO), (Some("a b"), Uuid::ZERO)]);
        let (_, response) = delete_topics(node.view(), &request, 6);
        let responses: Vec<_> =
            response.responses.iter().map(|r| (r.error_code, r.error_message.as_deref().unwrap())).collect();
        let by_id = (100, "This server does not host this topic ID.");
        let by_name = (3, "This server does not host this topic-partition.");
        assert_eq!(responses, [by_id, by_name, by_name]);
    }

    #[test]
    fn duplicate_ambiguous_and_empty_entries_delete_nothing() {
        let (node, t, u) = node();
        let zero = Uuid::ZERO;
        let responses = |topics: &[_]| decide_on(&node, &by_state(topics));
        let rejected = |name: &str, id| (name.to_owned(), id, 42);
        assert_eq!(responses(&[(None, zero)]), (vec![rejected("", zero)], 0));
        assert_eq!(responses(&[(Some("t"), t)]), (vec![rejected("t", t)], 0));
        assert_eq!(responses(&[(Some("t"), zero), (Some("t"), zero)]), (vec![rejected("t", zero)], 0));
        assert_eq!(responses(&[(None, t), (None, t), (None, t)]), (vec![rejected("", t)], 0));
        assert_eq!(responses(&[(None, u), (Some("u"), zero)]), (vec![rejected("u", u)], 0));
        let both = (vec![rejected("", u), rejected("u", u)], 0);
        assert_eq!(responses(&[(None, u), (None, u), (Some("u"), zero)]), both);
        assert_eq!(decide_on(&node, &by_name(&["t", "t", "t"])), (vec![rejected("t", zero)], 0));
    }

    #[test]
    fn a_timed_out_request_is_rejected_as_a_whole_without_message() {
        let (node, ..) = node();
        let late = |request: DeleteTopicsRequest<'static>| DeleteTopicsRequest { timeout_ms: 0, ..request };
        let (responses, deleted) = decide_on(&node, &late(by_name(&["t", "no", "no"])));
        assert_eq!((responses.iter().map(|a| a.2).collect::<Vec<_>>(), deleted), (vec![7, 7, 7], 0));
        assert_eq!(decide_on(&node, &late(by_state(&[(None, Uuid::ZERO)]))).0[0].2, 42);
    }

    #[test]
    fn deletion_can_be_disabled() {
        let (node, ..) = node();
        let node = TestNode { config: config("delete.topic.enable=false"), ..node };
        for (version, code) in [(1, 42), (2, 42), (3, 73), (6, 73)] {
            let (records, response) = delete_topics(node.view(), &by_name(&["t"]), version);
            assert_eq!((records.len(), response.responses[0].error_code), (0, code), "version {version}");
        }
    }
}
