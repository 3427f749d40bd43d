//! Turns a Kafka request and its response into one line for each resource.

mod cluster;
mod configs;
mod mirrors;
mod security;
mod topics;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use milena_metadata::Image;
use milena_protocol::{ApiKey, ErrorCode, Message, Reader, framing};
use serde_json::Value;

use crate::actor::Actor;
use crate::event::{Event, Outcome};
pub use configs::is_sensitive;

/// Limit on the entries of a list in one line. It is the controller's limit on the records of a request.
const MAX_ENTRIES: usize = 10_000;

/// Records the lines of a request. `None` if it has none, such as a malformed one.
type Describe = fn(&AuditedRequest) -> Option<()>;

/// An API's action, and the function that records it.
fn find(key: ApiKey) -> Option<(&'static str, Describe)> {
    let found: (_, Describe) = match key {
        ApiKey::CREATE_TOPICS => ("topic.create", topics::create),
        ApiKey::DELETE_TOPICS => ("topic.delete", topics::delete),
        ApiKey::CREATE_PARTITIONS => ("topic.add_partitions", topics::add_partitions),
        ApiKey::DELETE_RECORDS => ("partition.delete_records", topics::delete_records),
        ApiKey::ALTER_PARTITION_REASSIGNMENTS => ("partition.reassign", topics::reassign),
        ApiKey::ALTER_REPLICA_LOG_DIRS => ("partition.move", topics::move_replicas),
        ApiKey::ELECT_LEADERS => ("partition.elect", topics::elect),
        ApiKey::ALTER_CONFIGS => ("config.alter", configs::replace),
        ApiKey::INCREMENTAL_ALTER_CONFIGS => ("config.alter", configs::edit),
        ApiKey::ALTER_CLIENT_QUOTAS => ("quota.alter", configs::alter_quotas),
        ApiKey::CREATE_ACLS => ("acl.create", security::create_acls),
        ApiKey::DELETE_ACLS => ("acl.delete", security::delete_acls),
        ApiKey::ALTER_USER_SCRAM_CREDENTIALS => ("user.alter", security::alter_users),
        ApiKey::CREATE_DELEGATION_TOKEN => ("token.create", security::create_token),
        ApiKey::RENEW_DELEGATION_TOKEN => ("token.renew", security::renew_token),
        ApiKey::EXPIRE_DELEGATION_TOKEN => ("token.expire", security::expire_token),
        ApiKey::UPDATE_FEATURES => ("feature.update", cluster::update_features),
        ApiKey::UNREGISTER_BROKER => ("broker.unregister", cluster::unregister_broker),
        ApiKey::UNREGISTER_CONTROLLER => ("controller.unregister", cluster::unregister_controller),
        ApiKey::ADD_RAFT_VOTER => ("voter.add", cluster::add_voter),
        ApiKey::REMOVE_RAFT_VOTER => ("voter.remove", cluster::remove_voter),
        ApiKey::DESCRIBE_QUORUM => (Event::ACCESS, cluster::describe_quorum),
        ApiKey::LIST_PARTITION_REASSIGNMENTS => (Event::ACCESS, cluster::list_reassignments),
        _ => return None,
    };
    Some(found)
}

/// Whether the requests of an API need an [`AuditedRequest`].
pub fn is_audited(key: ApiKey) -> bool {
    find(key).is_some()
}

/// A request in progress. Its lines are recorded when it is dropped, so one that a shutdown abandons has them too.
pub struct AuditedRequest {
    actor: Arc<Actor>,
    action: &'static str,
    describe: Describe,
    key: ApiKey,
    version: i16,
    client_id: Option<String>,
    body: Vec<u8>,
    /// From before the change.
    image: Image,
    is_automatic: bool,
    /// The response frame without its size, or the reason why there is none.
    pub response: Result<Vec<u8>, ErrorCode>,
}

impl AuditedRequest {
    /// Copies a request.
    ///
    /// # Panics
    /// Unless the API [`is_audited`].
    pub fn new(actor: &Arc<Actor>, (key, version): (ApiKey, i16), client_id: Option<&str>, body: &[u8]) -> Self {
        let (action, describe) = find(key).expect("the caller has checked the API");
        Self {
            actor: Arc::clone(actor),
            action,
            describe,
            key,
            version,
            client_id: client_id.map(str::to_owned),
            body: body.to_vec(),
            image: actor.log.image(),
            is_automatic: false,
            response: Err(ErrorCode::NETWORK_EXCEPTION),
        }
    }

    /// Records a request that the node has built, as for a topic that a client has only used.
    pub fn end_automatic(mut self, response: Result<&[u8], ErrorCode>) {
        self.is_automatic = true;
        self.response = response.map(Vec::from);
    }

    fn request<'a, M: Message<'a>>(&'a self) -> Option<M> {
        M::decode(&mut Reader::new(&self.body), self.version).ok()
    }

    /// An empty response if there is none.
    fn response<'a, M: Message<'a> + Default>(&'a self) -> M {
        let header =
            framing::decode_response_header(self.response.as_deref().unwrap_or_default(), self.key, self.version);
        header.and_then(|(_, mut body)| M::decode(&mut body, self.version)).unwrap_or_default()
    }

    /// The error code of the whole request, given the top-level one of its response.
    fn code(&self, top_level: i16) -> i16 {
        self.response.as_ref().map_or_else(|code| code.0, |_| top_level)
    }

    fn codes<K: Ord>(&self, top_level: i16, results: impl Iterator<Item = (K, i16)>) -> Codes<K> {
        let mut by_key = BTreeMap::<_, VecDeque<_>>::new();
        results.for_each(|(key, code)| by_key.entry(key).or_default().push_back(code));
        Codes { overall: self.code(top_level), by_key, is_dry_run: false }
    }

    /// Records the line of one resource, unless it has no code.
    fn record(&self, resource: (&str, &str), code: Option<i16>, details: &dyn Fn() -> Value) {
        self.record_as(self.action, resource, code, details);
    }

    /// As [`record`](Self::record), with another action than the API's.
    fn record_as(&self, action: &'static str, resource: (&str, &str), code: Option<i16>, details: &dyn Fn() -> Value) {
        let Some(code) = code.map(ErrorCode) else { return };
        let error = (code != ErrorCode::NONE).then(|| code.name());
        let client_id = self.client_id.as_deref();
        self.actor.record(Event { action, resource, outcome: Outcome::of(code), error, client_id }, details);
    }
}

impl Drop for AuditedRequest {
    fn drop(&mut self) {
        (self.describe)(self);
    }
}

fn is_denial(code: i16) -> bool {
    Outcome::of(ErrorCode(code)) == Outcome::Denied
}

/// The error codes of a response by resource. Kafka's results are not in the order of the request.
struct Codes<K> {
    overall: i16,
    by_key: BTreeMap<K, VecDeque<i16>>,
    is_dry_run: bool,
}

impl<K: Ord> Codes<K> {
    /// A request that only validates changes nothing, so only its denials count.
    fn validate_only(self, is_dry_run: bool) -> Self {
        Self { is_dry_run, ..self }
    }

    /// `None` if the resource gets no line, such as for the second mention of one that has a single result.
    fn take(&mut self, key: K) -> Option<i16> {
        let code = if self.overall == 0 { self.by_key.get_mut(&key)?.pop_front()? } else { self.overall };
        (!self.is_dry_run || is_denial(code)).then_some(code)
    }
}
