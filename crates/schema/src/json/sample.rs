//! A sample record with an empty value for each property.

use super::graph::{Graph, NodeId, ROOT};
use crate::json_value::{Json, Object};
use crate::sample::Budget;

impl Graph {
    pub(crate) fn sample(&self) -> Option<Json> {
        self.sample_of(ROOT, &mut Vec::new(), &mut Budget::default())
    }

    /// `None` for a subschema that is among the `enclosing` ones or accepts nothing, and beyond the budget.
    fn sample_of(&self, id: NodeId, enclosing: &mut Vec<NodeId>, budget: &mut Budget) -> Option<Json> {
        // A reference takes a level of its own.
        if enclosing.contains(&id) || self[id].is_false || !budget.take(enclosing.len() / 2) {
            return None;
        }
        enclosing.push(id);
        let sample = self.sample_within(id, enclosing, budget);
        enclosing.pop();
        sample
    }

    fn sample_within(&self, id: NodeId, enclosing: &mut Vec<NodeId>, budget: &mut Budget) -> Option<Json> {
        let node = &self[id];
        if let Some(allowed) = node.keywords.get("enum").and_then(Json::as_array) {
            return scalar(allowed.first()?, budget);
        }
        if let Some(properties) = node.named("properties") {
            let values = properties
                .iter()
                .filter_map(|(name, id)| Some((budget.copy(name)?, self.sample_of(*id, enclosing, budget)?)));
            return Some(Json::Object(values.collect()));
        }
        let first_of = |keyword| node.list(keyword)?.first().copied();
        if let Some(other) = node.one("$ref").or_else(|| ["allOf", "oneOf", "anyOf"].into_iter().find_map(first_of)) {
            return self.sample_of(other, enclosing, budget);
        }

        let types = node.keywords.get("type").and_then(Json::as_strings).unwrap_or_default();
        Some(match types.into_iter().find(|name| *name != "null") {
            Some("string") => "".into(),
            Some("boolean") => Json::Bool(false),
            Some("integer" | "number") => node
                .keywords
                .get("minimum")
                .and_then(|minimum| scalar(minimum, budget))
                .unwrap_or_else(|| Json::Number("0".to_owned())),
            Some("array") => {
                Json::Array(Vec::from_iter(node.one("items").and_then(|item| self.sample_of(item, enclosing, budget))))
            }
            Some(_) => Json::Object(Object::new()),
            None => Json::Null,
        })
    }
}

/// A copy of a value of the schema. An array or an object could have any size.
fn scalar(value: &Json, budget: &mut Budget) -> Option<Json> {
    match value {
        Json::Null | Json::Bool(_) => Some(value.clone()),
        Json::Number(digits) => budget.copy(digits).map(Json::Number),
        Json::String(text) => budget.copy(text).map(Json::String),
        Json::Array(_) | Json::Object(_) => None,
    }
}
