//! A member of a classic group.

use std::sync::Arc;

use milena_protocol::messages::join_group_request::JoinGroupRequestProtocol;

use crate::engine::Ticket;

/// The metadata or assignment that costs about as much to copy as one item, bytes.
const ITEM_BYTES: usize = 1024;

/// The coordinator's state for one member.
#[derive(Debug)]
pub(in crate::group) struct Member {
    pub(in crate::group) id: Arc<str>,
    /// The group instance id of a static member.
    pub(in crate::group) instance: Option<String>,
    pub(in crate::group) client_id: String,
    /// The client's address in Kafka's format.
    pub(in crate::group) client_host: String,
    pub(in crate::group) rebalance_timeout_ms: i32,
    pub(in crate::group) session_timeout_ms: i32,
    pub(in crate::group) protocol_type: String,
    pub(in crate::group) protocols: Protocols,
    pub(in crate::group) assignment: Vec<u8>,
    /// The pending JoinGroup request.
    pub(in crate::group) join: Option<Ticket>,
    /// The pending SyncGroup request.
    pub(in crate::group) sync: Option<Ticket>,
    /// Whether the member has not been part of any generation yet.
    pub(in crate::group) is_new: bool,
}

impl Member {
    /// Whether the member is exempt from the session timeout because it is waiting for a response. A new member is not:
    /// it does not know its id, so a pending request does not prove that it is alive.
    pub(in crate::group) fn is_awaiting_response(&self) -> bool {
        !self.is_new && (self.join.is_some() || self.sync.is_some())
    }

    /// The size of the member with each of its protocols, in items.
    pub(super) fn sizes(&self) -> impl Iterator<Item = usize> {
        self.protocols.iter().map(|(_, metadata)| (metadata.len() + self.assignment.len()) / ITEM_BYTES)
    }
}

/// The protocols of a member in the order of its preference, each with its metadata.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::group) struct Protocols(Arc<[(String, Vec<u8>)]>);

impl Protocols {
    /// Copies a request's protocols. For duplicate names, the first one wins.
    pub(in crate::group) fn of(protocols: &[JoinGroupRequestProtocol<'_>]) -> Self {
        let mut kept: Vec<(String, Vec<u8>)> = Vec::with_capacity(protocols.len());
        let mut names = std::collections::BTreeSet::new();
        for protocol in protocols {
            if names.insert(&*protocol.name) {
                kept.push((protocol.name.to_string(), protocol.metadata.to_vec()));
            }
        }
        Self(kept.into())
    }

    /// A single protocol, which is all that the group record stores.
    pub(super) fn only(name: &str, metadata: &[u8]) -> Self {
        Self([(name.to_owned(), metadata.to_vec())].into())
    }

    /// Builds the list from pairs of name and metadata.
    pub(in crate::group) fn pairs(pairs: impl IntoIterator<Item = (String, Vec<u8>)>) -> Self {
        Self(pairs.into_iter().collect())
    }

    /// The names with their metadata.
    pub(in crate::group) fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0.iter().map(|(name, metadata)| (&**name, &**metadata))
    }

    /// The protocol names.
    pub(in crate::group) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| &**name)
    }

    /// The metadata of the named protocol.
    pub(in crate::group) fn metadata(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, metadata)| &**metadata)
    }
}
