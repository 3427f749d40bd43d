//! Finds the ACLs that filters select.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::Uuid;

use super::{Acls, ByHost, visit};
use crate::acl::{Acl, WILDCARD};
use crate::filter::AclFilter;

type Found<'a> = (Uuid, &'a Acl);

/// ACLs that an index lists without a scan. Each ACL is in four scopes: with and without its pattern and its principal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Scope<'a> {
    pattern: Option<Pattern<'a>>,
    principal: Option<&'a str>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pattern<'a> {
    resource_type: i8,
    is_prefixed: bool,
    name: &'a str,
}

impl Acls {
    /// The ACLs that a filter selects, in no particular order. Only a filter without a name and a principal scans all ACLs.
    pub fn matching<'a>(&'a self, filter: AclFilter<'a>) -> impl Iterator<Item = Found<'a>> {
        let candidates = self.scopes(filter).into_iter().flat_map(|scope| self.in_scope(scope));
        candidates.filter(move |(_, acl)| filter.matches(acl))
    }

    /// Disjoint scopes that have exactly the ACLs with the filter's name and principal, of its resource type or more.
    fn scopes<'a>(&self, filter: AclFilter<'a>) -> Vec<Scope<'a>> {
        let principal = filter.principal;
        let Some(name) = filter.name else { return vec![Scope { pattern: None, principal }] };

        let mut scopes = Vec::new();
        for (&resource_type, patterns) in self.by_type.iter().filter(|(code, _)| filter.has_resource_type(**code)) {
            let mut add = |is_prefixed, name| {
                let names = if is_prefixed { &patterns.prefixed } else { &patterns.literal };
                if names.contains_key(name) {
                    scopes.push(Scope { pattern: Some(Pattern { resource_type, is_prefixed, name }), principal });
                }
            };

            add(false, name);
            if !filter.matches_patterns() {
                add(true, name);
                continue;
            }
            for prefix in patterns.prefixes_of(name) {
                add(true, prefix);
            }
            if name != WILDCARD {
                add(false, WILDCARD);
            }
        }
        scopes
    }

    fn in_scope<'a>(&'a self, Scope { pattern, principal }: Scope<'_>) -> Box<dyn Iterator<Item = Found<'a>> + 'a> {
        let found = |id: &Uuid, acl: &'a Arc<Acl>| visit((*id, &**acl));
        let Some(Pattern { resource_type, is_prefixed, name }) = pattern else {
            let by_id = principal.map_or(Some(&self.by_id), |principal| self.by_principal.get(principal));
            return Box::new(by_id.into_iter().flatten().map(move |(id, acl)| found(id, acl)));
        };

        let patterns = &self.by_type[&resource_type];
        let principals = if is_prefixed { &patterns.prefixed[name] } else { &patterns.literal[name] };
        let of_hosts = move |hosts: &'a ByHost| hosts.values().flatten().map(move |(id, acl)| found(id, acl));
        match principal {
            Some(principal) => Box::new(principals.get(principal).into_iter().flat_map(of_hosts)),
            None => Box::new(principals.values().flat_map(of_hosts)),
        }
    }
}

/// Matches many filters, in a time that is linear in the filters plus the ACLs.
///
/// The first filter that needs a scope groups its ACLs by their remaining fields, so no scope is scanned twice.
pub struct AclSearch<'a> {
    acls: &'a Acls,
    /// By scope, and by whether the filters have a host.
    groups: BTreeMap<(Scope<'a>, bool), Groups<'a>>,
    scanned: usize,
}

/// By host, if the filters have one, and codes.
type Groups<'a> = BTreeMap<(Option<&'a str>, [i8; 4]), Vec<Found<'a>>>;

impl<'a> AclSearch<'a> {
    /// A search that has scanned nothing yet.
    pub fn new(acls: &'a Acls) -> Self {
        Self { acls, groups: BTreeMap::new(), scanned: 0 }
    }

    /// The ACLs that a filter selects.
    pub fn find(&mut self, filter: AclFilter<'a>) -> Matches<'_, 'a> {
        let has_host = filter.host.is_some();
        let scopes = self.acls.scopes(filter);
        for &scope in &scopes {
            self.groups.entry((scope, has_host)).or_insert_with(|| {
                let mut groups = Groups::new();
                for (id, acl) in self.acls.in_scope(scope) {
                    groups.entry((has_host.then_some(&acl.host), acl.codes())).or_default().push((id, acl));
                    self.scanned += 1;
                }
                groups
            });
        }

        let of_host = (filter.host, [i8::MIN; 4])..=(filter.host, [i8::MAX; 4]);
        let groups = scopes.into_iter().flat_map(|scope| self.groups[&(scope, has_host)].range(of_host.clone()));
        Matches(groups.filter(|((_, codes), _)| filter.has_codes(*codes)).map(|(_, acls)| &acls[..]).collect())
    }

    /// How many ACLs it has scanned so far.
    pub fn scanned(&self) -> usize {
        self.scanned
    }
}

/// The ACLs that one filter selects.
pub struct Matches<'s, 'a>(Vec<&'s [Found<'a>]>);

impl<'a> Matches<'_, 'a> {
    /// The number of matches, without a visit to each.
    pub fn count(&self) -> usize {
        self.0.iter().map(|group| group.len()).sum()
    }

    /// Lists them, ascending by id.
    pub fn to_vec(&self) -> Vec<Found<'a>> {
        let mut all = self.0.concat();
        all.sort_unstable_by_key(|(id, _)| *id);
        all
    }
}
