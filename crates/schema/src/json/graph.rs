//! A compiled JSON Schema. Its references are resolved, and every draft has the keywords of draft 2020-12.

use std::collections::{HashMap, HashSet};
use std::ops::Index;

use indexmap::IndexMap;

use super::number::Decimal;
use super::pattern::Patterns;
use crate::json_value::{Json, Object};
use crate::{Memory, SchemaError};

/// The subschemas that the root can reach. They may form cycles.
#[derive(Default)]
pub(crate) struct Graph {
    pub(crate) title: Option<String>,
    /// Names a `$ref` that has several targets.
    pub(crate) conflict: Option<SchemaError>,
    pub(super) nodes: Vec<Node>,
    pub(super) patterns: Patterns,
    /// The `$dynamicAnchor`s of each resource. A `$recursiveAnchor` has the empty name.
    pub(super) dynamic_anchors: Vec<HashMap<String, NodeId>>,
    /// Whether a node has `unevaluatedProperties` or `unevaluatedItems`.
    pub(super) has_unevaluated: bool,
}

impl Graph {
    /// Has its patterns compiled in `memory`.
    pub(crate) fn within(self, memory: &Memory) -> Self {
        Self { patterns: Patterns::new(memory), ..self }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct NodeId(pub(super) usize);

pub(super) const ROOT: NodeId = NodeId(0);

impl Index<NodeId> for Graph {
    type Output = Node;

    fn index(&self, id: NodeId) -> &Node {
        &self.nodes[id.0]
    }
}

/// A subschema. The default accepts everything.
#[derive(Default)]
pub(super) struct Node {
    /// Whether this is the schema `false`.
    pub(super) is_false: bool,
    pub(super) has_default: bool,
    /// The well-formed assertions without a subschema. `type` is always an array, and `const` is an `enum`.
    pub(super) keywords: Object,
    /// The [`canonical`] texts of `enum`.
    pub(super) allowed: HashSet<String>,
    /// By keyword, including `$ref` and `$dynamicRef`.
    pub(super) subschemas: Vec<(&'static str, Subschemas)>,
    /// The anchor that can override the target of `$dynamicRef`.
    pub(super) dynamic_anchor: Option<String>,
    pub(super) resource: usize,
}

pub(super) enum Subschemas {
    One(NodeId),
    List(Vec<NodeId>),
    Named(IndexMap<String, NodeId>),
}

impl Node {
    fn get(&self, keyword: &str) -> Option<&Subschemas> {
        self.subschemas.iter().find(|(name, _)| *name == keyword).map(|(_, subschemas)| subschemas)
    }

    pub(super) fn one(&self, keyword: &str) -> Option<NodeId> {
        if let Subschemas::One(id) = self.get(keyword)? { Some(*id) } else { None }
    }

    pub(super) fn list(&self, keyword: &str) -> Option<&[NodeId]> {
        if let Subschemas::List(ids) = self.get(keyword)? { Some(ids) } else { None }
    }

    pub(super) fn named(&self, keyword: &str) -> Option<&IndexMap<String, NodeId>> {
        if let Subschemas::Named(ids) = self.get(keyword)? { Some(ids) } else { None }
    }
}

/// A text that is the same for equal values, such as 1 and 1.0.
pub(super) fn canonical(value: &Json) -> String {
    let mut value = value.clone().sorted();
    value.visit_mut(&mut |part| {
        if let Json::Number(digits) = part {
            *digits = Decimal::new(digits).to_string();
        }
    });
    value.to_string()
}
