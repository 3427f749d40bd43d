//! Compares the assertions of two subschemas. Dropping or loosening one passes, and adding or tightening one breaks.

use std::fmt::Display;

use super::Check;
use crate::comparison::Pair;
use crate::json::graph::{Node, NodeId, canonical};
use crate::json::number::Decimal;
use crate::json_value::Json;

impl Check<'_, '_> {
    pub(super) fn keywords(
        &mut self,
        read_type: Option<&str>,
        read: &Node,
        written_type: Option<&str>,
        written: &Node,
    ) {
        let family = if written_type == Some("integer") { Some("number") } else { written_type };
        if let Some(name) = read_type.filter(|_| read_type != written_type && read_type != family) {
            return self.comparison.differ(self.direction, "the type", &name, &written_type.unwrap_or("any"));
        }
        let can_be = |name: &str| family.is_none_or(|family| family == name);
        for (keyword, value) in &read.keywords {
            let applies = match keyword.as_str() {
                "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => can_be("number"),
                "minLength" | "maxLength" | "pattern" => can_be("string"),
                "minItems" | "maxItems" | "minContains" | "maxContains" | "uniqueItems" => can_be("array"),
                "minProperties" | "maxProperties" => can_be("object"),
                _ => false,
            };
            if applies {
                self.bound(keyword, value, written);
            }
        }
        self.values(read, written);
        if can_be("array") {
            self.items(read, written);
        }
        if can_be("object") {
            self.object(read, written);
        }
        self.conditions(read, written);
    }

    fn added(&mut self, keyword: &str) {
        self.comparison.fail(format_args!("{keyword} is only in the {} schema", self.direction.reader()));
    }

    /// Compares the subschemas of keywords whose absence allows anything.
    pub(super) fn subschemas(&mut self, keywords: &[&str], read: &Node, written: &Node) {
        for keyword in keywords {
            self.require(format_args!("/{keyword}"), read.one(keyword), written.one(keyword));
        }
    }

    fn bound(&mut self, keyword: &str, read: &Json, written: &Node) {
        // In draft 4, dropping the flag `exclusiveMaximum` turns that bound into a `maximum`.
        let exclusive = match keyword {
            "minimum" => "exclusiveMinimum",
            "maximum" => "exclusiveMaximum",
            _ => keyword,
        };
        let written = written.keywords.get(keyword).or_else(|| written.keywords.get(exclusive));
        let is_implied = match (read, written) {
            (Json::Bool(false), _) => true,
            (Json::Number(read), Some(Json::Number(written))) => {
                self.comparison.spend(read.len() + written.len());
                let [read, written] = [read, written].map(|number| Decimal::new(number));
                match keyword {
                    "multipleOf" => written.is_multiple_of(&read),
                    _ if keyword.starts_with("max") || keyword == "exclusiveMaximum" => read >= written,
                    _ => read <= written,
                }
            }
            _ => self.comparison.spend_on(read.as_str().unwrap_or_default()) && written == Some(read),
        };
        if !is_implied {
            self.comparison.differ(self.direction, keyword, read, written.map_or(&"absent" as &dyn Display, |it| it));
        }
    }

    fn values(&mut self, read: &Node, written: &Node) {
        if !read.keywords.contains_key("enum") {
            return;
        }
        let Some(values) = written.keywords.get("enum").and_then(Json::as_array) else {
            return self.added("enum or const");
        };
        for value in values {
            let text = canonical(value);
            if !self.comparison.spend(text.len()) {
                return;
            }
            if !read.allowed.contains(&text) {
                let reader = self.direction.reader();
                self.comparison.fail(format_args!("the enum or const of the {reader} schema lacks {value}"));
            }
        }
    }

    fn items(&mut self, read: &Node, written: &Node) {
        let length = |node: &Node| node.list("prefixItems").map_or(0, <[_]>::len);
        let length = length(read).max(length(written));
        self.comparison.spend(length);
        for at in 0..length {
            let item =
                |node: &Node| node.list("prefixItems").and_then(|ids| ids.get(at).copied()).or(node.one("items"));
            self.require(format_args!("/items/{at}"), item(read), item(written));
        }
        if read.one("contains").is_some() && written.one("contains").is_none() {
            return self.added("contains");
        }
        self.subschemas(&["items", "contains", "unevaluatedItems"], read, written);
    }

    fn conditions(&mut self, read: &Node, written: &Node) {
        for keyword in ["not", "if"] {
            match (read.one(keyword), written.one(keyword)) {
                (None, _) => {}
                (Some(_), None) => self.added(keyword),
                (Some(NodeId(own)), Some(NodeId(other))) => {
                    self.comparison
                        .require(&format_args!("/{keyword}"), Pair::new(other, own, self.direction.reverse()));
                    if keyword == "if" {
                        self.subschemas(&["if", "then", "else"], read, written);
                    }
                }
            }
        }
    }
}
