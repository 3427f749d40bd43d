//! Checks a value against a [`Graph`].

use std::collections::HashSet;
use std::fmt::Display;
use std::time::{Duration, Instant};

use super::formats;
use super::graph::{Graph, Node, NodeId, ROOT, Subschemas, canonical};
use super::number::Decimal;
use crate::json_value::{Json, Object};
use crate::{Result, SchemaError};

/// Bounds the work for one value, which nested alternatives can make exponential.
const MAX_STEPS: usize = 200_000;
/// The further steps for each byte of the value.
const STEPS_PER_BYTE: usize = 16;
/// The text that counts as one step.
const BYTES_PER_STEP: usize = 16;
/// Maximum number of subschemas that are applied within each other.
const MAX_DEPTH: usize = 500;
/// Maximum time for the patterns of one value, whose engine does not report its steps.
const MAX_PATTERN_TIME: Duration = Duration::from_secs(5);

impl Graph {
    /// `bytes` is the size of the value's text.
    pub(crate) fn validate(&self, value: &Json, bytes: usize) -> Result<()> {
        let steps_left = MAX_STEPS + STEPS_PER_BYTE * bytes;
        let mut run = Run { graph: self, scope: Vec::new(), steps_left, pattern_time: Duration::ZERO, failure: None };
        let outcome = run.apply(ROOT, value);
        run.failure.map_or(Ok(()), Err)?;
        outcome.map(drop).map_err(|mut mismatch| {
            mismatch.path.reverse();
            SchemaError::Record(format!("at '/{}': {}", mismatch.path.join("/"), mismatch.cause))
        })
    }
}

#[derive(Default)]
struct Mismatch {
    /// From the inside out.
    path: Vec<String>,
    cause: String,
}

type Outcome<T = ()> = Result<T, Box<Mismatch>>;

/// For each item or property, whether a subschema has evaluated it. Empty if no keyword needs that.
type Evaluated = Vec<bool>;

fn ensure(holds: bool, cause: impl Display) -> Outcome {
    if holds { Ok(()) } else { Err(Box::new(Mismatch { path: Vec::new(), cause: cause.to_string() })) }
}

struct Run<'g> {
    graph: &'g Graph,
    /// The resources of the subschemas that are being applied, outermost first.
    scope: Vec<usize>,
    steps_left: usize,
    pattern_time: Duration,
    /// Why there is no verdict. It is apart from the outcome, which `not` would invert.
    failure: Option<SchemaError>,
}

impl Run<'_> {
    fn spend(&mut self, steps: usize) -> Outcome {
        self.steps_left = self.steps_left.saturating_sub(steps);
        if self.steps_left == 0 || self.scope.len() > MAX_DEPTH || self.pattern_time > MAX_PATTERN_TIME {
            let cause = "checking it takes too much work or too deep a recursion; simplify the schema";
            self.failure.get_or_insert_with(|| SchemaError::record(cause));
        }
        ensure(self.failure.is_none(), "")
    }

    fn read(&mut self, text: &str) -> Outcome {
        self.spend(1 + text.len() / BYTES_PER_STEP)
    }

    fn apply(&mut self, id: NodeId, value: &Json) -> Outcome<Evaluated> {
        let node = &self.graph[id];
        self.scope.push(node.resource);
        let outcome = self.evaluate(node, value);
        self.scope.pop();
        outcome
    }

    fn evaluate(&mut self, node: &Node, value: &Json) -> Outcome<Evaluated> {
        let tracked = size(value).filter(|_| self.graph.has_unevaluated).unwrap_or(0);
        self.spend(1 + tracked / BYTES_PER_STEP)?;
        ensure(!node.is_false, "the schema allows no value here")?;
        for (keyword, argument) in &node.keywords {
            self.assert(node, keyword, argument, value)?;
        }
        let mut evaluated = vec![false; tracked];
        for (keyword, subschemas) in &node.subschemas {
            self.in_place(node, keyword, subschemas, value, &mut evaluated)?;
        }
        match value {
            _ if node.subschemas.is_empty() => {}
            Json::Array(items) => self.items(node, items, &mut evaluated)?,
            Json::Object(object) => self.properties(node, object, &mut evaluated)?,
            _ => {}
        }
        Ok(evaluated)
    }

    /// Applies a subschema to the same value.
    fn merge(&mut self, id: NodeId, value: &Json, evaluated: &mut Evaluated) -> Outcome {
        evaluated.iter_mut().zip(self.apply(id, value)?).for_each(|(own, other)| *own |= other);
        Ok(())
    }

    /// Applies a subschema to an item or a property.
    fn member(&mut self, id: NodeId, name: &dyn Display, value: &Json) -> Outcome {
        self.apply(id, value).map(drop).map_err(|mut mismatch| {
            mismatch.path.push(format!("{name:.100}"));
            mismatch
        })
    }

    fn in_place(
        &mut self,
        node: &Node,
        keyword: &str,
        subschemas: &Subschemas,
        value: &Json,
        evaluated: &mut Evaluated,
    ) -> Outcome {
        match (keyword, subschemas) {
            ("$ref", Subschemas::One(id)) => self.merge(*id, value, evaluated),
            ("$dynamicRef", Subschemas::One(id)) => {
                let target = self.dynamic_target(node)?.unwrap_or(*id);
                self.merge(target, value, evaluated)
            }
            ("not", Subschemas::One(id)) => ensure(self.apply(*id, value).is_err(), "it matches the schema of `not`"),
            ("if", Subschemas::One(id)) => {
                let branch = if self.merge(*id, value, evaluated).is_ok() { "then" } else { "else" };
                node.one(branch).map_or(Ok(()), |id| self.merge(id, value, evaluated))
            }
            ("allOf", Subschemas::List(ids)) => ids.iter().try_for_each(|id| self.merge(*id, value, evaluated)),
            ("anyOf" | "oneOf", Subschemas::List(ids)) => self.alternatives(keyword, ids, value, evaluated),
            ("dependentSchemas", Subschemas::Named(ids)) => ids.iter().try_for_each(|(name, id)| {
                self.read(name)?;
                if value.get(name).is_some() { self.merge(*id, value, evaluated) } else { Ok(()) }
            }),
            _ => Ok(()),
        }
    }

    fn dynamic_target(&mut self, node: &Node) -> Outcome<Option<NodeId>> {
        let Some(anchor) = &node.dynamic_anchor else { return Ok(None) };
        self.spend(self.scope.len() * (1 + anchor.len()) / BYTES_PER_STEP)?;
        Ok(self.scope.iter().find_map(|resource| self.graph.dynamic_anchors[*resource].get(anchor)).copied())
    }

    fn alternatives(&mut self, keyword: &str, ids: &[NodeId], value: &Json, evaluated: &mut Evaluated) -> Outcome {
        let mut matches = 0;
        // The branch that fails furthest inside the value is most likely the intended one.
        let mut closest = Box::<Mismatch>::default();
        for id in ids {
            match self.merge(*id, value, evaluated) {
                Ok(()) if keyword == "anyOf" && evaluated.is_empty() => return Ok(()),
                Ok(()) => matches += 1,
                Err(mismatch) if self.failure.is_some() => return Err(mismatch),
                Err(mismatch) if mismatch.path.len() >= closest.path.len() => closest = mismatch,
                Err(_) => {}
            }
        }
        if matches == 0 && !closest.path.is_empty() {
            return Err(closest);
        }
        ensure(matches > 0, format_args!("no branch of {keyword} matches; the last: {:.300}", closest.cause))?;
        ensure(matches == 1 || keyword == "anyOf", "several branches of oneOf match")
    }

    fn items(&mut self, node: &Node, items: &[Json], evaluated: &mut Evaluated) -> Outcome {
        let prefix = node.list("prefixItems").unwrap_or_default();
        let contains = node.one("contains");
        let mut contained = 0;
        self.spend(items.len())?;
        for (index, item) in items.iter().enumerate() {
            let is_contained = contains.is_some_and(|id| self.apply(id, item).is_ok());
            contained += usize::from(is_contained);
            let unevaluated = || node.one("unevaluatedItems").filter(|_| !is_contained && !evaluated[index]);
            let schema = prefix.get(index).copied().or_else(|| node.one("items")).or_else(unevaluated);
            if let Some(id) = schema {
                self.member(id, &index, item)?;
            }
            if let Some(flag) = evaluated.get_mut(index) {
                *flag |= is_contained || schema.is_some();
            }
        }
        if contains.is_some() {
            let one = Json::Number("1".to_owned());
            self.count("minContains", node.keywords.get("minContains").unwrap_or(&one), contained)?;
            node.keywords.get("maxContains").map_or(Ok(()), |limit| self.count("maxContains", limit, contained))?;
        }
        Ok(())
    }

    fn properties(&mut self, node: &Node, object: &Object, evaluated: &mut Evaluated) -> Outcome {
        let mut schemas = Vec::new();
        for (index, (name, value)) in object.iter().enumerate() {
            self.read(name)?;
            if let Some(id) = node.one("propertyNames") {
                self.member(id, name, &name.as_str().into())?;
            }
            schemas.extend(node.named("properties").and_then(|ids| ids.get(name)).copied());
            for (pattern, id) in node.named("patternProperties").into_iter().flatten() {
                schemas.extend(self.is_match(pattern, name)?.then_some(*id));
            }
            if schemas.is_empty() {
                let unevaluated = || node.one("unevaluatedProperties").filter(|_| !evaluated[index]);
                schemas.extend(node.one("additionalProperties").or_else(unevaluated));
            }
            if let Some(flag) = evaluated.get_mut(index) {
                *flag |= !schemas.is_empty();
            }
            while let Some(id) = schemas.pop() {
                self.member(id, name, value)?;
            }
        }
        Ok(())
    }

    fn is_match(&mut self, pattern: &str, text: &str) -> Outcome<bool> {
        self.read(text)?;
        let began = Instant::now();
        let outcome = self.graph.patterns.is_match(pattern, text);
        self.pattern_time += began.elapsed();
        outcome.map_err(|error| {
            self.failure = Some(error);
            Box::default()
        })
    }

    /// Checks a keyword that has no subschema.
    fn assert(&mut self, node: &Node, keyword: &str, argument: &Json, value: &Json) -> Outcome {
        self.read(value.as_str().or(value.as_number()).unwrap_or_default())?;
        match (keyword, argument, value) {
            ("type", Json::Array(types), _) if !types.iter().filter_map(Json::as_str).any(|it| has_type(value, it)) => {
                let types = argument.as_strings().unwrap_or_default().join(" or ");
                ensure(false, format_args!("expected {types}, not {}", type_name(value)))
            }
            ("enum", ..) => {
                let text = self.canonical(value)?;
                let shown = value.as_number().unwrap_or(&text);
                ensure(node.allowed.contains(&text), format_args!("{shown:.100} is not allowed by enum or const"))
            }
            (_, Json::Number(limit), Json::Number(number)) => self.compare(keyword, limit, number),
            ("minLength" | "maxLength", _, Json::String(text)) => self.count(keyword, argument, text.chars().count()),
            ("minItems" | "maxItems", _, Json::Array(items)) => self.count(keyword, argument, items.len()),
            ("minProperties" | "maxProperties", _, Json::Object(object)) => self.count(keyword, argument, object.len()),
            ("pattern", Json::String(pattern), Json::String(text)) => {
                ensure(self.is_match(pattern, text)?, format_args!("it does not match the pattern {pattern:.100}"))
            }
            ("format", Json::String(format), Json::String(text)) => {
                ensure(formats::is_valid(format, text), format_args!("it is not a valid {format}"))
            }
            ("uniqueItems", Json::Bool(true), Json::Array(items)) => {
                let mut seen = HashSet::new();
                items.iter().try_for_each(|item| ensure(seen.insert(self.canonical(item)?), "its items are not unique"))
            }
            ("required", _, Json::Object(object)) => self.require(argument, object),
            ("dependentRequired", Json::Object(lists), Json::Object(object)) => {
                lists.iter().try_for_each(|(name, list)| {
                    self.read(name)?;
                    if object.contains_key(name) { self.require(list, object) } else { Ok(()) }
                })
            }
            _ => Ok(()),
        }
    }

    fn canonical(&mut self, value: &Json) -> Outcome<String> {
        let text = canonical(value);
        self.spend(1 + text.len() / 4).map(|()| text)
    }

    fn require(&mut self, names: &Json, object: &Object) -> Outcome {
        names.as_array().unwrap_or_default().iter().filter_map(Json::as_str).try_for_each(|name| {
            self.read(name)?;
            ensure(object.contains_key(name), format_args!("the required property {name:.100} is missing"))
        })
    }

    fn count(&mut self, keyword: &str, limit: &Json, count: usize) -> Outcome {
        self.read(limit.as_number().unwrap_or_default())?;
        let limit = limit.as_f64().unwrap_or_default() as usize;
        let holds = if keyword.starts_with("min") { count >= limit } else { count <= limit };
        ensure(holds, format_args!("{keyword} is {limit}, but it has {count}"))
    }

    fn compare(&mut self, keyword: &str, limit: &str, number: &str) -> Outcome {
        let steps = (limit.len() + number.len()) / BYTES_PER_STEP;
        self.spend(if keyword == "multipleOf" { steps.saturating_mul(steps) } else { steps })?;
        let holds: fn(&Decimal, &Decimal) -> bool = match keyword {
            "minimum" => Decimal::ge,
            "maximum" => Decimal::le,
            "exclusiveMinimum" => Decimal::gt,
            "exclusiveMaximum" => Decimal::lt,
            "multipleOf" => Decimal::is_multiple_of,
            _ => return Ok(()),
        };
        let holds = holds(&Decimal::new(number), &Decimal::new(limit));
        ensure(holds, format_args!("{keyword} is {limit:.100}, but the number is {number:.100}"))
    }
}

fn size(value: &Json) -> Option<usize> {
    value.as_array().map(<[Json]>::len).or_else(|| value.as_object().map(Object::len))
}

fn type_name(value: &Json) -> &'static str {
    match value {
        Json::Null => "null",
        Json::Bool(_) => "boolean",
        Json::Number(_) => "number",
        Json::String(_) => "string",
        Json::Array(_) => "array",
        Json::Object(_) => "object",
    }
}

fn has_type(value: &Json, name: &str) -> bool {
    match value {
        Json::Number(digits) if name == "integer" => {
            !digits.contains(['.', 'e', 'E']) || Decimal::new(digits).is_integer()
        }
        _ => name == type_name(value),
    }
}
