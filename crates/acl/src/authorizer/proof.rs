//! Proofs of a client's rights. Only a [`Caller`] creates them.

use std::marker::PhantomData;

use super::Caller;

/// The resource types of proofs.
pub mod kind {
    /// A topic.
    pub enum Topic {}
    /// A group.
    pub enum Group {}
    /// A transactional id.
    pub enum TransactionalId {}
    /// The cluster.
    pub enum Cluster {}
    /// A new producer id.
    pub enum ProducerId {}
}

/// Proof that a client may access the resource with this name.
///
/// ```
/// # use milena_acl::{Authorized, Caller, Operation, kind};
/// fn prove(caller: &Caller) -> Option<Authorized<'_, kind::Group>> {
///     caller.group(Operation::Read, "payments").ok()
/// }
/// ```
///
/// ```compile_fail
/// # use milena_acl::{Authorized, Caller, kind};
/// fn forge(caller: &Caller) -> Authorized<'_, kind::Group> {
///     Authorized::new(caller, "payments")
/// }
/// ```
pub struct Authorized<'n, K> {
    caller: &'n Caller,
    name: &'n str,
    kind: PhantomData<K>,
}

impl<'n, K> Authorized<'n, K> {
    pub(super) fn new(caller: &'n Caller, name: &'n str) -> Self {
        Self { caller, name, kind: PhantomData }
    }

    /// The resource's name.
    pub fn name(&self) -> &'n str {
        self.name
    }

    /// The client.
    pub fn caller(&self) -> &'n Caller {
        self.caller
    }

    /// The proof for a request that outlives its frame.
    pub fn into_owned(self) -> OwnedAuthorized<K> {
        OwnedAuthorized { caller: self.caller.clone(), name: self.name.into(), kind: PhantomData }
    }
}

impl<'n> Authorized<'n, kind::TransactionalId> {
    /// A transactional producer needs no further right for its producer ids.
    pub fn producer_id(&self) -> Authorized<'n, kind::ProducerId> {
        Authorized::new(self.caller, self.name)
    }
}

/// An [`Authorized`] that borrows nothing.
pub struct OwnedAuthorized<K> {
    caller: Caller,
    name: Box<str>,
    kind: PhantomData<K>,
}

impl<K> OwnedAuthorized<K> {
    /// Borrows the proof.
    pub fn get(&self) -> Authorized<'_, K> {
        Authorized::new(&self.caller, &self.name)
    }
}
