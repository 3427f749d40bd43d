//! DeleteTopics. Topics are identified by name up to version 5, and by name or id from version 6.

use std::collections::HashSet;

use milena_protocol::messages::delete_topics_response::DeletableTopicResult;
use milena_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse};
use milena_protocol::{ErrorCode, Str, Uuid};

use crate::error::ApiError;
use crate::guarded::{DeletableTopic, GuardedRecords, GuardedView};
use crate::limits::check_records;
use crate::policies::violated;

/// Handles a DeleteTopics request of `version`. A topic that is listed twice is not deleted.
///
/// Kafka returns results in no particular order. Here errors come first.
pub(crate) fn delete_topics<'a>(
    view: GuardedView<'_>,
    request: &DeleteTopicsRequest<'a>,
    version: i16,
) -> (GuardedRecords, DeleteTopicsResponse<'a>) {
    let (records, responses) = decide(view, request, version).unwrap_or_else(|code| {
        let named = request.topic_names.iter().map(|name| (Some(name.clone()), Uuid::ZERO));
        let topics = named.chain(request.topics.iter().map(|t| (t.name.clone(), t.topic_id)));
        (GuardedRecords::default(), topics.map(|(name, id)| result(name, id, &ApiError::code(code))).collect())
    });
    (records, DeleteTopicsResponse { responses, throttle_time_ms: view.throttle_ms() })
}

type Results<'a> = Vec<DeletableTopicResult<'a>>;

fn decide<'a>(
    view: GuardedView<'_>,
    request: &DeleteTopicsRequest<'a>,
    version: i16,
) -> Result<(GuardedRecords, Results<'a>), ErrorCode> {
    if !view.config.delete_topic_enable() {
        // Clients before version 3 do not know TOPIC_DELETION_DISABLED.
        let disabled = if version < 3 { ErrorCode::INVALID_REQUEST } else { ErrorCode::TOPIC_DELETION_DISABLED };
        return Err(disabled);
    }

    let mut results = Vec::new();
    let named = RequestedTopics::of(request, &mut results);
    if named.is_empty() {
        return Ok((GuardedRecords::default(), results));
    }
    if request.timeout_ms <= 0 {
        return Err(ErrorCode::REQUEST_TIMED_OUT);
    }

    let mut records = GuardedRecords::default();
    for deletable in named.resolve(view, &mut results) {
        let topic = deletable.topic();
        let error = delete(view, deletable, &mut records).err().unwrap_or(ApiError::code(ErrorCode::NONE));
        results.push(result(Some(topic.name.to_string().into()), topic.id, &error));
    }
    check_records(&records).map_err(|error| error.code)?;
    Ok((records, results))
}

fn delete(view: GuardedView<'_>, deletable: DeletableTopic<'_>, records: &mut GuardedRecords) -> Result<(), ApiError> {
    let topic = deletable.topic();
    view.config.policies().check_deletion(&topic.name).map_err(violated)?;
    view.charge(topic.partitions.len())?;
    records.delete_topic(deletable);
    Ok(())
}

fn result<'a>(name: Option<Str<'a>>, topic_id: Uuid, error: &ApiError) -> DeletableTopicResult<'a> {
    DeletableTopicResult { name, topic_id, error_code: error.code.0, error_message: error.message.clone() }
}

fn invalid<'a>(name: Option<Str<'a>>, topic_id: Uuid, message: &'static str) -> DeletableTopicResult<'a> {
    result(name, topic_id, &ApiError::new(ErrorCode::INVALID_REQUEST, message))
}

fn lookup_error(code: ErrorCode) -> ApiError {
    match code {
        ErrorCode::UNKNOWN_TOPIC_ID => ApiError::new(code, "This server does not host this topic ID."),
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => ApiError::new(code, "This server does not host this topic-partition."),
        _ => ApiError::described(code),
    }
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
        let mut names = Distinct::new();
        let mut ids = Distinct::new();
        for name in &request.topic_names {
            names.add(name.clone());
        }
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
    fn resolve<'v>(&self, view: GuardedView<'v>, results: &mut Results<'a>) -> Vec<DeletableTopic<'v>> {
        let mut to_delete = Vec::new();
        for &id in self.ids.unique() {
            match view.deletable_by_id(id) {
                Ok(deletable) => to_delete.push(deletable),
                Err(code) => {
                    let name = view.visible_name(id).map(|name| name.to_owned().into());
                    results.push(result(name, id, &lookup_error(code)));
                }
            }
        }

        let mut twice: HashSet<Uuid> = self.ids.duplicates.clone();
        for name in self.names.unique() {
            match view.deletable(name) {
                Ok(deletable) if self.ids.seen.contains(&deletable.topic().id) => {
                    let id = deletable.topic().id;
                    twice.insert(id);
                    let message = "The provided topic name maps to an ID that was already supplied.";
                    results.push(invalid(Some(name.clone()), id, message));
                }
                Ok(deletable) => to_delete.push(deletable),
                Err(code) => results.push(result(Some(name.clone()), Uuid::ZERO, &lookup_error(code))),
            }
        }

        to_delete.retain(|deletable| !twice.contains(&deletable.topic().id));
        to_delete
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use milena_io::SimRng;
    use milena_protocol::messages::delete_topics_request::DeleteTopicState;

    use super::*;
    use crate::testing::{TestNode, config, create_request};
    use crate::topics::create::create_topics;

    /// A node that has the topics `t` and `u`, and their ids.
    fn node() -> (TestNode, Uuid, Uuid) {
        let mut node = TestNode::new();
        for (seed, name) in [(1, "t"), (2, "u")] {
            let records = create_topics(node.guarded(), &create_request(name, -1), &[], &[], &mut SimRng::new(seed)).0;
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
        let (records, response) = delete_topics(node.guarded(), request, 6);
        let summary =
            |r: &DeletableTopicResult<'_>| (r.name.clone().unwrap_or_default().into(), r.topic_id, r.error_code);
        (response.responses.iter().map(summary).collect(), records.len())
    }

    #[test]
    fn topics_are_deleted_by_name_and_by_id() {
        let (mut node, t, u) = node();
        let request = by_state(&[(None, t), (Some("u"), Uuid::ZERO)]);
        let (records, response) = delete_topics(node.guarded(), &request, 6);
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
        let (_, response) = delete_topics(node.guarded(), &request, 6);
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
            let (records, response) = delete_topics(node.guarded(), &by_name(&["t"]), version);
            assert_eq!((records.len(), response.responses[0].error_code), (0, code), "version {version}");
        }
    }
}
