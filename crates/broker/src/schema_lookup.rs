//! The schema registry as handlers need it. The node implements it, so that the broker does not depend on the registry.

use std::pin::Pin;
use std::sync::Arc;

use milena_replica::settings::SchemaRule;

/// The name of a schema in a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchemaId {
    /// The registry's numeric id.
    Id(i32),
    /// The hash of the schema.
    Guid([u8; 16]),
}

/// Takes a key or a value and its schema id header, and returns why it does not match a schema. It may be slow.
pub type PayloadCheck = Arc<dyn Fn(&[u8], Option<&[u8]>) -> Option<String> + Send + Sync>;

/// The result of looking up a schema id.
#[derive(Clone)]
pub enum SchemaStatus {
    /// It is registered under the rule's subject. There is a check if the rule asks for one.
    Registered(Option<PayloadCheck>),
    /// This node does not know it under the subject. The message is for the producer.
    Unregistered(String),
    /// The registry is not loaded, or a schema would have to be parsed.
    Undecided,
}

/// This node's copy of the schema registry.
pub trait SchemaLookup: Send + Sync {
    /// Looks up an id in the records that were replayed so far. It is quick unless it `may_parse` a schema.
    fn status(&self, rule: &SchemaRule, id: SchemaId, may_parse: bool) -> SchemaStatus;

    /// Replays all writes that any node has acknowledged so far. Returns false after a timeout.
    fn catch_up(&self) -> Pin<Box<dyn Future<Output = bool> + '_>>;

    /// Whether requests that would destroy `_schemas` are rejected. It `is_own` if it has the registry's configs.
    fn protects_topic(&self, is_own: bool) -> bool;
}
