//! Splits each subschema into terms that are compared separately. A list of types becomes an `anyOf`, and a subschema
//! with both assertions and branches becomes an `allOf`.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use crate::json::graph::{Graph, Node, NodeId};
use crate::json_value::Json;

const REFERENCES: [&str; 2] = ["$ref", "$dynamicRef"];
const COMBINATORS: [&str; 3] = ["allOf", "anyOf", "oneOf"];

pub(super) enum Term<'g> {
    Anything,
    Nothing,
    /// A reference, or a combination of one branch.
    Alias(usize),
    /// The node's assertions for one type, or for all.
    Plain(Option<&'g str>, &'g Node),
    Combined(&'static str, Vec<usize>),
}

/// The term of a node has the node's index. [`Term::Anything`] and the parts of nodes follow.
pub(super) struct Terms<'g> {
    pub(super) graph: &'g Graph,
    terms: Vec<Term<'g>>,
    fingerprints: Vec<u64>,
}

impl<'g> Terms<'g> {
    pub(super) fn new(graph: &'g Graph) -> Self {
        let terms = (0..=graph.nodes.len()).map(|_| Term::Anything).collect();
        let mut this = Self { graph, terms, fingerprints: Vec::new() };
        for (index, node) in graph.nodes.iter().enumerate() {
            this.terms[index] = if node.is_false { Term::Nothing } else { this.split(node) };
        }
        (0..this.terms.len()).for_each(|index| this.shorten_aliases(index));
        this.fingerprints = this.compute_fingerprints();
        this
    }

    /// Never an alias.
    pub(super) fn get(&self, index: usize) -> &Term<'g> {
        &self.terms[self.resolve(index)]
    }

    pub(super) fn resolve(&self, index: usize) -> usize {
        if let Term::Alias(target) = self.terms[index] { target } else { index }
    }

    /// An absent subschema allows anything.
    pub(super) fn or_anything(&self, id: Option<NodeId>) -> usize {
        id.map_or(self.graph.nodes.len(), |id| id.0)
    }

    pub(super) fn has_default(&self, id: NodeId) -> bool {
        self.graph[id].has_default || self.graph.nodes.get(self.resolve(id.0)).is_some_and(|node| node.has_default)
    }

    /// Two versions of a branch are likely to have the same fingerprint, and different branches are not.
    pub(super) fn fingerprint(&self, index: usize) -> u64 {
        self.fingerprints[self.resolve(index)]
    }

    fn split(&mut self, node: &'g Node) -> Term<'g> {
        let mut parts = Vec::new();
        let is_assertion = |key: &str| key != "format" && !REFERENCES.contains(&key) && !COMBINATORS.contains(&key);
        let mut keywords = node.keywords.keys().map(String::as_str).chain(node.subschemas.iter().map(|(key, _)| *key));
        let aliases = |ids: &[NodeId]| ids.iter().map(|id| Term::Alias(id.0)).collect::<Vec<_>>();
        parts.extend(aliases(node.list("allOf").unwrap_or_default()));
        if let Some(types) = node.keywords.get("type").and_then(Json::as_array) {
            parts.push(self.combine("anyOf", types.iter().map(|name| Term::Plain(name.as_str(), node)).collect()));
        } else if keywords.any(is_assertion) {
            parts.push(Term::Plain(None, node));
        }
        parts.extend(REFERENCES.iter().filter_map(|keyword| node.one(keyword)).map(|id| Term::Alias(id.0)));
        for keyword in ["anyOf", "oneOf"] {
            parts.extend(node.list(keyword).map(|ids| self.combine(keyword, aliases(ids))));
        }
        self.combine("allOf", parts)
    }

    fn combine(&mut self, keyword: &'static str, mut parts: Vec<Term<'g>>) -> Term<'g> {
        if parts.len() < 2 {
            return parts.pop().unwrap_or(if keyword == "allOf" { Term::Anything } else { Term::Nothing });
        }
        let first = self.terms.len();
        self.terms.extend(parts);
        Term::Combined(keyword, (first..self.terms.len()).collect())
    }

    /// Points a chain of aliases at its end. A cycle of them asserts nothing.
    fn shorten_aliases(&mut self, mut end: usize) {
        let mut chain = Vec::new();
        while let Term::Alias(next) = self.terms[end] {
            self.terms[end] = Term::Anything;
            chain.push(end);
            end = next;
        }
        for index in chain.into_iter().filter(|index| *index != end) {
            self.terms[index] = Term::Alias(end);
        }
    }

    /// Hashes the type, the allowed values, and the names and allowed values of the properties.
    fn compute_fingerprints(&self) -> Vec<u64> {
        let hash = |text: &str, seed: u64| BuildHasherDefault::<DefaultHasher>::default().hash_one((text, seed));
        let for_all = |of_term: &dyn Fn(&Term<'_>) -> u64| self.terms.iter().map(of_term).collect::<Vec<_>>();
        let values = for_all(&|term| match term {
            Term::Plain(_, node) => node.allowed.iter().fold(0, |all, value| all ^ hash(value, 0)),
            _ => 0,
        });
        let properties = for_all(&|term| {
            let Term::Plain(type_name, node) = term else { return 0 };
            let properties = node.named("properties").into_iter().flatten();
            let hashes = properties.map(|(name, id)| hash(name, values[self.resolve(id.0)]));
            hashes.fold(hash(type_name.unwrap_or_default(), 0), u64::wrapping_add)
        });
        let own = |index: usize| values[index] ^ properties[index];
        let with_branches = |(index, term): (usize, &Term<'_>)| match term {
            Term::Combined(_, branches) => branches.iter().map(|it| own(self.resolve(*it))).fold(0, u64::wrapping_add),
            _ => own(index),
        };
        self.terms.iter().enumerate().map(with_branches).collect()
    }
}
