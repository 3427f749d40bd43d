//! Coordinator lookup and caching for groups and transactional ids.

use std::sync::Arc;

use milena_protocol::messages::{FindCoordinatorRequest, FindCoordinatorResponse};
use parking_lot::Mutex;

use rustc_hash::FxHashMap;

use crate::error::{Error, check};
use crate::metadata::Broker;

/// The key type of a coordinator lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CoordinatorKind {
    /// A consumer group, by its id.
    Group,
    /// A transaction, by its transactional id.
    Transaction,
    /// A share group's partition, by group:topicId:partition.
    Share,
}

/// First version of FindCoordinator that takes several keys.
pub(crate) const BATCHED_LOOKUP_FROM: i16 = 4;

/// The coordinator cache.
#[derive(Debug, Default)]
pub(crate) struct Coordinators(Mutex<FxHashMap<(CoordinatorKind, String), Arc<Broker>>>);

/// The cache's capacity. A full cache is cleared, and coordinators are looked up again on demand.
const MAX_CACHED: usize = 10_000;

impl Coordinators {
    pub(crate) fn get(&self, kind: CoordinatorKind, key: &str) -> Option<Arc<Broker>> {
        self.0.lock().get(&(kind, key.to_owned())).cloned()
    }

    pub(crate) fn put(&self, kind: CoordinatorKind, key: &str, broker: Arc<Broker>) {
        let mut found = self.0.lock();
        if found.len() >= MAX_CACHED {
            found.clear();
        }
        found.insert((kind, key.to_owned()), broker);
    }

    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Forgets all keys of a broker.
    pub(crate) fn forget_broker(&self, id: i32) {
        self.0.lock().retain(|_, broker| broker.id != id);
    }

    pub(crate) fn forget(&self, kind: CoordinatorKind, key: &str) {
        self.0.lock().remove(&(kind, key.to_owned()));
    }
}

/// Builds a FindCoordinator request for one key.
pub(crate) fn request<'a>(kind: CoordinatorKind, key: &'a str, version: i16) -> FindCoordinatorRequest<'a> {
    let key_type = match kind {
        CoordinatorKind::Group => 0,
        CoordinatorKind::Transaction => 1,
        CoordinatorKind::Share => 2,
    };
    if version < BATCHED_LOOKUP_FROM {
        FindCoordinatorRequest { key: key.into(), key_type, ..Default::default() }
    } else {
        FindCoordinatorRequest { key_type, coordinator_keys: vec![key.into()], ..Default::default() }
    }
}

/// Extracts the coordinator from a response.
pub(crate) fn found(response: &FindCoordinatorResponse<'_>, version: i16) -> Result<Broker, Error> {
    if version < BATCHED_LOOKUP_FROM {
        check(response.error_code, response.error_message.as_deref())?;
        return Ok(Broker::new(response.node_id, &response.host, response.port, None));
    }
    let none = Error::from(milena_protocol::ErrorCode::COORDINATOR_NOT_AVAILABLE);
    let found = response.coordinators.first().ok_or(none)?;
    check(found.error_code, found.error_message.as_deref())?;
    Ok(Broker::new(found.node_id, &found.host, found.port, None))
}
