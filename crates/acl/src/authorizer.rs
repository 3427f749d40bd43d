//! A node's authorizer, and its decisions for one client.

mod proof;

use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use milena_protocol::ErrorCode;

use crate::acl::{CLUSTER_NAME, Operation, ResourceType};
use crate::index::{Acls, Decision, Identity};
pub use proof::{Authorized, OwnedAuthorized, kind};

/// The authorized operations in a response, if the client did not request them.
pub const OPERATIONS_OMITTED: i32 = i32::MIN;
/// Denials per second at INFO. The others are logged at DEBUG, because one request can name a million resources.
const MAX_LOGGED_DENIALS: u64 = 100;
const MAX_LOGGED_NAME_BYTES: usize = 256;

/// The committed ACLs together with the node's settings.
#[derive(Debug)]
pub struct Authorizer {
    super_users: Vec<String>,
    allows_without_acls: bool,
    acls: ArcSwapOption<Acls>,
    /// Counts the changes of `acls`, after each.
    version: AtomicU64,
    denials: Mutex<Denials>,
}

/// The denials since the start of a second. The clock affects only the log.
#[derive(Debug, Default)]
struct Denials {
    since: Option<Instant>,
    count: u64,
}

impl Denials {
    /// Counts a denial, and returns its number within its second.
    fn count(&mut self, now: Instant) -> u64 {
        if self.since.is_none_or(|since| now - since >= Duration::from_secs(1)) {
            *self = Self { since: Some(now), count: 0 };
        }
        self.count += 1;
        self.count
    }
}

impl Authorizer {
    /// An authorizer that allows only `super_users` until ACLs are published.
    pub fn new(super_users: Vec<String>, allows_without_acls: bool) -> Arc<Self> {
        Arc::new(Self {
            super_users,
            allows_without_acls,
            acls: ArcSwapOption::empty(),
            version: AtomicU64::new(0),
            denials: Mutex::default(),
        })
    }

    /// Replaces all ACLs at once.
    pub fn publish(&self, acls: &Acls) {
        if !self.acls.load().as_ref().is_some_and(|current| current.is_clone_of(acls)) {
            self.acls.store(Some(Arc::new(acls.clone())));
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// The rights of a client. They follow later changes of the ACLs.
    pub fn caller(self: &Arc<Self>, identity: Identity) -> Caller {
        let is_restricted = !self.super_users.contains(&identity.principal);
        Caller(is_restricted.then(|| Arc::new(Restricted { authorizer: Arc::clone(self), identity, observer: None })))
    }
}

/// The rights of one client. The methods that return a `Result` log a denial, and fail with the resource type's
/// `AUTHORIZATION_FAILED` code. The `may` methods are silent: they filter listings and try alternatives.
#[derive(Debug, Clone)]
pub struct Caller(Option<Arc<Restricted>>);

/// Is notified of each denial that a [`Caller`] logs.
pub trait DenialObserver: Debug + Send + Sync {
    /// Must not block.
    fn denied(&self, operation: Operation, resource: ResourceType, name: &str);
}

#[derive(Debug, Clone)]
struct Restricted {
    authorizer: Arc<Authorizer>,
    identity: Identity,
    observer: Option<Arc<dyn DenialObserver>>,
}

impl Caller {
    /// A super user, the node itself, or any client of a node without an authorizer.
    pub const UNRESTRICTED: Self = Self(None);

    /// Reports the following denials to `observer` too.
    pub fn observe(&mut self, observer: Arc<dyn DenialObserver>) {
        if let Some(client) = &mut self.0 {
            Arc::make_mut(client).observer = Some(observer);
        }
    }

    /// Whether ACLs apply.
    #[inline]
    pub fn is_restricted(&self) -> bool {
        self.0.is_some()
    }

    /// A number that changes with the ACLs, if they apply. A later decision holds for as long as it stays the same.
    #[inline]
    pub fn acls_version(&self) -> Option<u64> {
        self.0.as_ref().map(|client| client.authorizer.version.load(Ordering::Acquire))
    }

    /// Requires an operation on a resource.
    #[inline]
    pub fn check(&self, operation: Operation, resource: ResourceType, name: &str) -> Result<(), ErrorCode> {
        match &self.0 {
            Some(client) if !client.may(operation, resource, name) => Err(client.deny(operation, resource, name)),
            _ => Ok(()),
        }
    }

    /// Requires an operation on a topic.
    #[inline]
    pub fn topic<'n>(&'n self, operation: Operation, name: &'n str) -> Result<Authorized<'n, kind::Topic>, ErrorCode> {
        self.check(operation, ResourceType::Topic, name).map(|()| Authorized::new(self, name))
    }

    /// Requires an operation on a group.
    #[inline]
    pub fn group<'n>(&'n self, operation: Operation, name: &'n str) -> Result<Authorized<'n, kind::Group>, ErrorCode> {
        self.check(operation, ResourceType::Group, name).map(|()| Authorized::new(self, name))
    }

    /// Requires an operation on a transactional id.
    #[inline]
    pub fn transactional_id<'n>(
        &'n self,
        operation: Operation,
        name: &'n str,
    ) -> Result<Authorized<'n, kind::TransactionalId>, ErrorCode> {
        self.check(operation, ResourceType::TransactionalId, name).map(|()| Authorized::new(self, name))
    }

    /// Requires an operation on the cluster, or else on the topic, as creating and deleting topics does.
    pub fn cluster_or_topic<'n>(
        &'n self,
        operation: Operation,
        name: &'n str,
    ) -> Result<Authorized<'n, kind::Topic>, ErrorCode> {
        if self.may_on_cluster(operation) { Ok(Authorized::new(self, name)) } else { self.topic(operation, name) }
    }

    /// Requires an operation on the cluster.
    #[inline]
    pub fn cluster(&self, operation: Operation) -> Result<Authorized<'_, kind::Cluster>, ErrorCode> {
        self.check(operation, ResourceType::Cluster, CLUSTER_NAME).map(|()| Authorized::new(self, CLUSTER_NAME))
    }

    /// Requires ClusterAction, and returns all rights: a broker has authorized its own clients.
    #[inline]
    pub fn as_broker(&self) -> Result<&'static Self, ErrorCode> {
        self.cluster(Operation::ClusterAction).map(|_| &Self::UNRESTRICTED)
    }

    /// Requires IdempotentWrite on the cluster, or Write on some topic.
    pub fn producer_id(&self) -> Result<Authorized<'_, kind::ProducerId>, ErrorCode> {
        if !self.may_on_cluster(Operation::IdempotentWrite) && !self.may_write_some_topic() {
            self.cluster(Operation::IdempotentWrite)?;
        }
        Ok(Authorized::new(self, ""))
    }

    /// Whether an operation is allowed.
    #[inline]
    pub fn may(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        self.0.as_ref().is_none_or(|client| client.may(operation, resource, name))
    }

    /// Whether a DENY entry matches, as opposed to no entry.
    pub fn is_denied(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        let Some(client) = &self.0 else { return false };
        let acls = client.authorizer.acls.load();
        let decision = acls.as_ref().map(|acls| acls.decide(&client.identity, operation, resource, name));
        matches!(decision, Some(Decision::Denied(_)))
    }

    /// Whether an operation on the cluster is allowed.
    pub fn may_on_cluster(&self, operation: Operation) -> bool {
        self.may(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Whether a topic may appear in a response.
    #[inline]
    pub fn may_describe_topic(&self, name: &str) -> bool {
        self.may(Operation::Describe, ResourceType::Topic, name)
    }

    /// Whether the client may write to some topic, which need not exist (KIP-679).
    fn may_write_some_topic(&self) -> bool {
        let (operation, resource) = (Operation::Write, ResourceType::Topic);
        self.0.as_ref().is_none_or(|client| {
            // The empty name stands for the topics that only `*` matches.
            client.may(operation, resource, "")
                || client.authorizer.acls.load().as_ref().is_some_and(|acls| acls.allows_some_write(&client.identity))
        })
    }

    /// The authorized operations for a response: one bit for each operation code.
    pub fn operations(&self, resource: ResourceType, name: &str, is_requested: bool) -> i32 {
        let allowed = resource.operations().iter().filter(|&&operation| self.may(operation, resource, name));
        if is_requested { allowed.map(|&operation| 1 << operation as i8).sum() } else { OPERATIONS_OMITTED }
    }

    /// The authorized operations on the cluster. A client that may not describe it sees none.
    pub fn cluster_operations(&self, is_requested: bool) -> i32 {
        let is_hidden = is_requested && !self.may_on_cluster(Operation::Describe);
        if is_hidden { 0 } else { self.operations(ResourceType::Cluster, CLUSTER_NAME, is_requested) }
    }
}

impl Restricted {
    fn may(&self, operation: Operation, resource: ResourceType, name: &str) -> bool {
        match self.authorizer.acls.load().as_ref().map(|acls| acls.decide(&self.identity, operation, resource, name)) {
            Some(Decision::Allowed(_)) => true,
            Some(Decision::NoAcls) => self.authorizer.allows_without_acls,
            Some(Decision::Denied(_) | Decision::NoMatch) | None => false,
        }
    }

    #[cold]
    fn deny(&self, operation: Operation, resource: ResourceType, name: &str) -> ErrorCode {
        if let Some(observer) = &self.observer {
            observer.denied(operation, resource, name);
        }
        let Identity { principal, host } = &self.identity;
        let name = &name[..name.floor_char_boundary(MAX_LOGGED_NAME_BYTES)];
        let count = self.authorizer.denials.lock().unwrap_or_else(PoisonError::into_inner).count(Instant::now());
        if count == MAX_LOGGED_DENIALS + 1 {
            tracing::info!("further denials in this second are logged at DEBUG");
        }
        if count <= MAX_LOGGED_DENIALS {
            tracing::info!(?principal, %host, ?operation, ?resource, ?name, "access denied");
        } else {
            tracing::debug!(?principal, %host, ?operation, ?resource, ?name, "access denied");
        }
        resource.denial()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_are_counted_per_second() {
        let (mut denials, start) = (Denials::default(), Instant::now());
        assert_eq!([0, 999, 1000, 1001].map(|ms| denials.count(start + Duration::from_millis(ms))), [1, 2, 1, 2]);
    }
}
