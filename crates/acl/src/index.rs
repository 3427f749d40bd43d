//! All ACLs, indexed by resource pattern, principal and host. A decision takes one hash lookup for the name, one for `*`,
//! and one for each distinct prefix length, and does not allocate.

mod search;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use milena_protocol::Uuid;
use rpds::{HashTrieMapSync, RedBlackTreeMapSync, RedBlackTreeSetSync};
use rustc_hash::FxBuildHasher;

use crate::acl::{Acl, Operation, ResourceType, WILDCARD};
use crate::host::Host;
pub use search::{AclSearch, Matches};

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
    by_id: ById,
    by_type: Arc<BTreeMap<i8, Patterns>>,
    by_principal: ByText<ById>,
    write_grants: RedBlackTreeSetSync<WriteGrant>,
}

/// The ACLs of one resource type.
#[derive(Clone, Default)]
struct Patterns {
    literal: ByText<ByPrincipal>,
    prefixed: ByText<ByPrincipal>,
    prefix_lengths: Lengths,
    /// The prefix lengths of the hosts.
    network_lengths: Lengths,
}

/// Only administrators choose the keys, so the hasher needs no seed.
type ByText<V> = HashTrieMapSync<String, V, FxBuildHasher>;
type ById = RedBlackTreeMapSync<Uuid, Arc<Acl>>;
type ByPrincipal = RedBlackTreeMapSync<String, ByHost>;
type ByHost = RedBlackTreeMapSync<Host, Vec<(Uuid, Arc<Acl>)>>;

/// The principal, host, resource name and id of an ACL that allows Write on topics.
type WriteGrant = (String, Host, String, Uuid);

/// How many ACLs have each length.
#[derive(Clone, Default)]
struct Lengths(BTreeMap<usize, usize>);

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
        self.ids_of(acl).next().is_some()
    }

    /// The ids of the equal entries.
    pub fn ids_of(&self, acl: &Acl) -> impl Iterator<Item = Uuid> {
        let entries = self.by_type.get(&acl.resource_type).and_then(|patterns| {
            let names = if acl.pattern_type == Acl::PREFIXED { &patterns.prefixed } else { &patterns.literal };
            names.get(&acl.resource_name)?.get(&acl.principal)?.get(&Host::of(acl))
        });
        entries.into_iter().flatten().filter(move |(_, known)| **visit(known) == *acl).map(|(id, _)| *id)
    }

    /// Adds an entry, or replaces the one with this id.
    pub fn insert(&mut self, id: Uuid, acl: Acl) {
        self.remove(id);
        let acl = Arc::new(acl);
        let host = Host::of(&acl);

        if let Some(grant) = write_grant(id, &acl, &host) {
            self.write_grants.insert_mut(grant);
        }
        Arc::make_mut(&mut self.by_type).entry(acl.resource_type).or_default().insert(id, &acl, &host);
        by_text(&mut self.by_principal, &acl.principal).insert_mut(id, Arc::clone(&acl));
        self.by_id.insert_mut(id, acl);
    }

    /// Removes an entry. Returns whether it existed.
    pub fn remove(&mut self, id: Uuid) -> bool {
        let Some(acl) = self.get(id).cloned() else { return false };
        let host = Host::of(&acl);

        if let Some(grant) = write_grant(id, &acl, &host) {
            self.write_grants.remove_mut(&grant);
        }
        Arc::make_mut(&mut self.by_type).entry(acl.resource_type).or_default().remove(id, &acl, &host);

        let of_principal = by_text(&mut self.by_principal, &acl.principal);
        of_principal.remove_mut(&id);
        if of_principal.is_empty() {
            self.by_principal.remove_mut(&acl.principal);
        }
        self.by_id.remove_mut(&id)
    }

    /// Finds the ACL that decides an operation.
    pub fn decide(&self, client: &Identity, operation: Operation, resource: ResourceType, name: &str) -> Decision<'_> {
        let Some(patterns) = self.by_type.get(&(resource as i8)) else { return Decision::NoAcls };
        patterns.decide(patterns.literal.get(name).into_iter().chain(patterns.covering(name)), client, operation)
    }

    /// Whether an ACL allows Write on a pattern of topics that no Deny covers entirely. It tries one of the client's own
    /// Allows, and one more for each Deny that is in the way.
    pub(crate) fn allows_some_write(&self, client: &Identity) -> bool {
        let Some(topics) = self.by_type.get(&(ResourceType::Topic as i8)) else { return false };
        match topics.decide(topics.literal.get(WILDCARD).into_iter(), client, Operation::Write) {
            Decision::Allowed(_) => true,
            Decision::Denied(_) => false,
            Decision::NoMatch | Decision::NoAcls => [&client.principal, ANY_PRINCIPAL].into_iter().any(|principal| {
                topics.hosts_of(client).any(|host| self.has_effective_grant(topics, client, principal, &host))
            }),
        }
    }

    /// Whether one of the write grants for this principal and host is not denied to `client`.
    fn has_effective_grant(&self, topics: &Patterns, client: &Identity, principal: &str, host: &Host) -> bool {
        let first_with = |name| (principal.to_owned(), host.clone(), name, Uuid::ZERO);
        let mut from = Bound::Included(first_with(String::new()));
        loop {
            let next = self.write_grants.range((from, Bound::Unbounded)).next();
            let Some(grant @ (.., name, id)) = next.filter(|it| it.0 == principal && it.1 == *host) else {
                return false;
            };

            let is_literal = self.by_id[id].pattern_type != Acl::PREFIXED;
            let own = topics.literal.get(name).filter(|_| is_literal);
            let Decision::Denied(deny) = topics.decide(topics.covering(name).chain(own), client, Operation::Write)
            else {
                return true;
            };

            // A denied prefix also covers the following grants that begin with it.
            let is_prefix = deny.pattern_type == Acl::PREFIXED;
            let past_prefix = is_prefix.then(|| first_with(format!("{}{}", deny.resource_name, char::MAX)));
            from = past_prefix.filter(|it| it > grant).map_or_else(|| Bound::Excluded(grant.clone()), Bound::Included);
        }
    }

    /// Whether one is an unchanged clone of the other.
    pub(crate) fn is_clone_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.by_type, &other.by_type)
    }
}

impl Patterns {
    fn insert(&mut self, id: Uuid, acl: &Arc<Acl>, host: &Host) {
        let is_prefixed = acl.pattern_type == Acl::PREFIXED;
        self.prefix_lengths.add(is_prefixed.then_some(acl.resource_name.len()));
        self.network_lengths.add(host.prefix_length());

        let names = if is_prefixed { &mut self.prefixed } else { &mut self.literal };
        let hosts = by_key(by_text(names, &acl.resource_name), &acl.principal);
        by_key(hosts, host).push((id, Arc::clone(acl)));
    }

    /// Leaves no empty level in the index.
    fn remove(&mut self, id: Uuid, acl: &Acl, host: &Host) {
        let is_prefixed = acl.pattern_type == Acl::PREFIXED;
        self.prefix_lengths.remove(is_prefixed.then_some(acl.resource_name.len()));
        self.network_lengths.remove(host.prefix_length());

        let names = if is_prefixed { &mut self.prefixed } else { &mut self.literal };
        let principals = by_text(names, &acl.resource_name);
        let hosts = by_key(principals, &acl.principal);
        let entries = by_key(hosts, host);
        entries.retain(|entry| visit(entry).0 != id);

        if entries.is_empty() {
            hosts.remove_mut(host);
        }
        if hosts.is_empty() {
            principals.remove_mut(&acl.principal);
        }
        if principals.is_empty() {
            names.remove_mut(&acl.resource_name);
        }
    }

    /// The patterns that match every name which starts with `name`.
    fn covering<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a ByPrincipal> {
        self.prefixes_of(name).filter_map(|prefix| self.prefixed.get(prefix)).chain(self.literal.get(WILDCARD))
    }

    /// The prefixes of `name` that are as long as some pattern.
    fn prefixes_of<'n>(&self, name: &'n str) -> impl Iterator<Item = &'n str> {
        self.prefix_lengths.0.keys().take_while(|&&len| len <= name.len()).filter_map(|&len| name.get(..len))
    }

    /// The hosts with which an ACL of this type can apply to the client.
    fn hosts_of(&self, client: &Identity) -> impl Iterator<Item = Host> {
        let networks = self.network_lengths.0.keys().filter_map(|&len| Host::around(client.host, len));
        std::iter::once(Host::Any).chain(networks)
    }

    fn decide<'a>(
        &self,
        patterns: impl Iterator<Item = &'a ByPrincipal>,
        client: &Identity,
        operation: Operation,
    ) -> Decision<'a> {
        let (mut allowing, mut otherwise) = (None, Decision::NoAcls);
        for principals in patterns {
            otherwise = Decision::NoMatch;
            for principal in [&client.principal, ANY_PRINCIPAL] {
                let Some(hosts) = visit(principals).get(principal) else { continue };
                for host in self.hosts_of(client) {
                    let Some(entries) = hosts.get(&host) else { continue };
                    for (_, acl) in entries {
                        match visit(acl).permission_type {
                            _ if !acl.covers(operation) => {}
                            Acl::ALLOW => allowing = allowing.or(Some(&**acl)),
                            _ => return Decision::Denied(acl),
                        }
                    }
                }
            }
        }
        allowing.map_or(otherwise, Decision::Allowed)
    }
}

impl Lengths {
    fn add(&mut self, length: Option<usize>) {
        if let Some(length) = length {
            *self.0.entry(length).or_default() += 1;
        }
    }

    fn remove(&mut self, length: Option<usize>) {
        if let Some((length, count @ 2..)) = length.and_then(|length| self.0.remove_entry(&length)) {
            self.0.insert(length, count - 1);
        }
    }
}

fn write_grant(id: Uuid, acl: &Acl, host: &Host) -> Option<WriteGrant> {
    let is_grant = acl.resource_type == ResourceType::Topic as i8
        && acl.permission_type == Acl::ALLOW
        && acl.covers(Operation::Write);
    is_grant.then(|| (acl.principal.clone(), host.clone(), acl.resource_name.clone(), id))
}

/// The value of a key, which is inserted if it is missing.
fn by_text<'m, V: Clone + Default>(map: &'m mut ByText<V>, key: &str) -> &'m mut V {
    if !map.contains_key(key) {
        map.insert_mut(key.to_owned(), V::default());
    }
    map.get_mut(key).expect("the key was inserted")
}

/// As [`by_text`], for an ordered map.
fn by_key<'m, K: Ord + Clone, V: Clone + Default>(map: &'m mut RedBlackTreeMapSync<K, V>, key: &K) -> &'m mut V {
    if !map.contains_key(key) {
        map.insert_mut(key.clone(), V::default());
    }
    map.get_mut(key).expect("the key was inserted")
}

/// Marks a step through the index, which tests count.
#[inline]
fn visit<T>(item: T) -> T {
    #[cfg(test)]
    tests::VISITS.set(tests::VISITS.get() + 1);
    item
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
