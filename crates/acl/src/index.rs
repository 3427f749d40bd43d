//! All ACLs, indexed by resource pattern and principal. A decision takes one hash lookup for the name, one for `*`, and
//! one for each distinct prefix length, and does not allocate.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use milena_protocol::Uuid;
use rpds::{HashTrieMapSync, RedBlackTreeMapSync};
use rustc_hash::FxBuildHasher;

use crate::acl::{Acl, Operation, ResourceType, WILDCARD};

const ANY_PRINCIPAL: &str = "User:*";

/// The client that asks for access.
#[derive(Debug, Clone)]
pub struct Identity {
    /// With its type, such as `User:alice`.
    pub principal: String,
    /// The client's address.
    pub host: IpAddr,
}

/// The outcome of matching an operation against the ACLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision<'a> {
    /// This ACL allows it, and none denies it.
    Allowed(&'a Acl),
    /// This ACL denies it.
    Denied(&'a Acl),
    /// The resource has ACLs, but none for this client and operation. It is denied.
    NoMatch,
    /// The resource has no ACLs, so `allow.everyone.if.no.acl.found` decides.
    NoAcls,
}

/// All ACLs by id. Clones share their data.
#[derive(Clone, Default)]
pub struct Acls {
    by_id: RedBlackTreeMapSync<Uuid, Arc<Acl>>,
    by_type: Arc<BTreeMap<i8, Patterns>>,
}

/// The ACLs of one resource type.
#[derive(Clone, Default)]
struct Patterns {
    literal: ByName,
    prefixed: ByName,
    /// How many ACLs have a prefix of each length.
    prefix_lengths: BTreeMap<usize, usize>,
}

/// Only administrators choose the keys, so the hasher needs no seed.
type ByName = HashTrieMapSync<String, ByPrincipal, FxBuildHasher>;
type ByPrincipal = RedBlackTreeMapSync<String, Vec<Entry>>;

#[derive(Clone)]
struct Entry {
    acl: Arc<Acl>,
    network: Option<IpNet>,
}

impl Acls {
    /// Looks up an entry by id.
    pub fn get(&self, id: Uuid) -> Option<&Arc<Acl>> {
        self.by_id.get(&id)
    }

    /// All entries, ascending by id.
    pub fn iter(&self) -> impl Iterator<Item = (Uuid, &Arc<Acl>)> {
        self.by_id.iter().map(|(id, acl)| (*id, acl))
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.by_id.size()
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Whether there is an equal entry.
    pub fn contains(&self, acl: &Acl) -> bool {
        let entries = self.by_type.get(&acl.resource_type).and_then(|patterns| {
            let names = if acl.pattern_type == Acl::PREFIXED { &patterns.prefixed } else { &patterns.literal };
            names.get(&acl.resource_name)?.get(&acl.principal)
        });
        entries.into_iter().flatten().any(|entry| *entry.acl == *acl)
    }

    /// Adds an entry, or replaces the one with this id.
    pub fn insert(&mut self, id: Uuid, acl: Acl) {
        self.remove(id);
        let acl = Arc::new(acl);
        self.edit(&acl, |entries| entries.push(Entry { acl: Arc::clone(&acl), network: acl.network() }));
        self.by_id.insert_mut(id, acl);
    }

    /// Removes an entry. Returns whether it existed.
    pub fn remove(&mut self, id: Uuid) -> bool {
        let Some(acl) = self.get(id).cloned() else { return false };
        self.edit(&acl, |entries| entries.retain(|entry| !Arc::ptr_eq(&entry.acl, &acl)));
        self.by_id.remove_mut(&id)
    }

    /// Edits the entries with the pattern and principal of `acl`. No empty level stays in the index.
    fn edit(&mut self, acl: &Acl, change: impl FnOnce(&mut Vec<Entry>)) {
        let Patterns { literal, prefixed, prefix_lengths } =
            Arc::make_mut(&mut self.by_type).entry(acl.resource_type).or_default();
        let (name, is_prefixed) = (&acl.resource_name, acl.pattern_type == Acl::PREFIXED);
        let names = if is_prefixed { prefixed } else { literal };
        let mut principals = names.get(name).cloned().unwrap_or_default();
        let mut entries = principals.get(&acl.principal).cloned().unwrap_or_default();
        let before = entries.len();
        change(&mut entries);
        if is_prefixed {
            let count = prefix_lengths.remove(&name.len()).unwrap_or(0) + entries.len() - before;
            prefix_lengths.extend((count > 0).then_some((name.len(), count)));
        }
        if entries.is_empty() {
            principals.remove_mut(&acl.principal);
        } else {
            principals.insert_mut(acl.principal.clone(), entries);
        }
        if principals.is_empty() {
            names.remove_mut(name);
        } else {
            names.insert_mut(name.clone(), principals);
        }
    }

    /// Finds the ACL that decides an operation.
    pub fn decide(&self, client: &Identity, operation: Operation, resource: ResourceType, name: &str) -> Decision<'_> {
        let Some(patterns) = self.by_type.get(&(resource as i8)) else { return Decision::NoAcls };
        decide(patterns.literal.get(name).into_iter().chain(patterns.covering(name)), client, operation)
    }

    /// Whether an ACL allows the operation on a pattern that no Deny covers entirely.
    pub(crate) fn allows_some(&self, client: &Identity, operation: Operation, resource: ResourceType) -> bool {
        let allows = |decision| matches!(decision, Decision::Allowed(_));
        self.by_type.get(&(resource as i8)).is_some_and(|patterns| {
            let wildcard = patterns.literal.get(WILDCARD).into_iter();
            allows(decide(wildcard, client, operation))
                || patterns.prefixed.iter().chain(&patterns.literal).any(|(name, own)| {
                    allows(decide([own].into_iter(), client, operation))
                        && allows(decide(patterns.covering(name).chain([own]), client, operation))
                })
        })
    }

    /// Whether one is an unchanged clone of the other.
    pub(crate) fn is_clone_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.by_type, &other.by_type)
    }
}

impl Patterns {
    /// The patterns that match every name which starts with `name`.
    fn covering<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a ByPrincipal> {
        let lengths = self.prefix_lengths.keys().take_while(|&&len| len <= name.len());
        lengths.filter_map(|&len| self.prefixed.get(name.get(..len)?)).chain(self.literal.get(WILDCARD))
    }
}

fn decide<'a>(
    patterns: impl Iterator<Item = &'a ByPrincipal>,
    client: &Identity,
    operation: Operation,
) -> Decision<'a> {
    let (mut allowing, mut otherwise) = (None, Decision::NoAcls);
    for principals in patterns {
        otherwise = Decision::NoMatch;
        for principal in [&client.principal, ANY_PRINCIPAL] {
            for Entry { acl, network } in principals.get(principal).into_iter().flatten() {
                let has_host = network.map_or_else(|| acl.host == WILDCARD, |network| network.contains(&client.host));
                match acl.permission_type {
                    _ if !has_host || !acl.covers(operation) => {}
                    Acl::ALLOW => allowing = allowing.or(Some(&**acl)),
                    _ => return Decision::Denied(acl),
                }
            }
        }
    }
    allowing.map_or(otherwise, Decision::Allowed)
}

impl fmt::Debug for Acls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl PartialEq for Acls {
    fn eq(&self, other: &Self) -> bool {
        self.by_id == other.by_id
    }
}

/// Numbers the entries, for ACLs that come from DescribeAcls and so have no ids.
impl FromIterator<Acl> for Acls {
    fn from_iter<I: IntoIterator<Item = Acl>>(entries: I) -> Self {
        let mut acls = Self::default();
        (0_u128..).zip(entries).for_each(|(id, acl)| acls.insert(Uuid::from_bytes(id.to_be_bytes()), acl));
        acls
    }
}

#[cfg(test)]
mod tests;
