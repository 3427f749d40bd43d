//! Whether one Avro schema reads the data of another, as Java's `SchemaCompatibility` decides. That ignores logical types,
//! although a reader applies its own to the writer's bytes: 12.30 would become 0.1230.

use std::collections::HashMap;
use std::fmt::{self, Display};

use indexmap::IndexMap;

use super::logical::Logical;
use super::model::{Field, Kind, Name, Schema, Type, TypeId};
use crate::Direction;
use crate::comparison::{self, Comparison, Interrupt, Pair, Rules};

impl Schema {
    pub(crate) fn incompatibilities(
        &self,
        writer: &Self,
        direction: Direction,
        compares_logical: bool,
        interrupt: &Interrupt<'_>,
    ) -> Vec<String> {
        let mut rules = Resolution {
            reader: self,
            writer,
            direction,
            compares_logical,
            branches: HashMap::new(),
            aliased: HashMap::new(),
        };
        for (index, node) in self.types.iter().enumerate() {
            for alias in &node.aliases {
                rules.aliased.entry(alias).or_default().push(TypeId(index));
            }
            let Kind::Union(branches) = &node.kind else { continue };
            for &branch in branches {
                rules.branches.entry((TypeId(index), simple_name(&self[branch]))).or_default().push(branch);
            }
        }
        let path = simple_name(&self[self.root]).unwrap_or("schema");
        comparison::incompatibilities(&rules, rules.pair(self.root, writer.root), path, interrupt)
    }
}

struct Resolution<'s> {
    reader: &'s Schema,
    writer: &'s Schema,
    direction: Direction,
    compares_logical: bool,
    /// The branches of the reader's unions by simple name. Trying every branch would take quadratic time.
    branches: HashMap<(TypeId, Option<&'s str>), Vec<TypeId>>,
    /// The reader's types by alias.
    aliased: HashMap<&'s Name, Vec<TypeId>>,
}

impl Rules for Resolution<'_> {
    fn compare(&self, pair: Pair, comparison: &mut Comparison<'_>) {
        let reader = &self.reader.types[pair.reader()];
        let writer = &self.writer.types[pair.writer()];
        if !comparison.spend_on(reader.full_name()) || !comparison.spend_on(writer.full_name()) {
            return;
        }
        match (&reader.kind, &writer.kind) {
            (_, Kind::Union(branches)) => {
                for branch in branches {
                    self.branch(TypeId(pair.reader()), *branch, comparison);
                }
            }
            (Kind::Union(_), _) => self.branch(TypeId(pair.reader()), TypeId(pair.writer()), comparison),
            _ if !corresponds(reader, writer) => {
                comparison.differ(self.direction, "the type", &describe(reader), &describe(writer));
            }
            (Kind::Array(read), Kind::Array(written)) | (Kind::Map(read), Kind::Map(written)) => {
                comparison.require(&"[]", self.pair(*read, *written));
            }
            (Kind::Record(read), Kind::Record(written)) => self.fields(read, written, comparison),
            (Kind::Fixed(read), Kind::Fixed(written)) if read != written => {
                comparison.differ(self.direction, "the size", read, written);
            }
            (Kind::Enum { symbols: read, default: None }, Kind::Enum { symbols: written, .. }) => {
                let side = self.direction.reader();
                for symbol in written {
                    if comparison.spend_on(symbol) && !read.contains(symbol) {
                        comparison.fail(format_args!("the {side} enum lacks the symbol {symbol}, and has no default"));
                    }
                }
            }
            _ => {
                if self.compares_logical
                    && let Some((read, written)) = Logical::of(reader).zip(Logical::of(writer))
                    && read.changes_values(written)
                {
                    comparison.differ(self.direction, "the value", &read.describe(), &written.describe());
                }
            }
        }
    }
}

impl Resolution<'_> {
    fn pair(&self, reader: TypeId, writer: TypeId) -> Pair {
        Pair::new(reader.0, writer.0, self.direction)
    }

    /// The branches of the reader's union that can have the name of `written`. Any other type is its own only branch.
    fn candidates(&self, reader: TypeId, written: &Type, comparison: &mut Comparison<'_>) -> Vec<TypeId> {
        if !matches!(self.reader[reader].kind, Kind::Union(_)) {
            return vec![reader];
        }
        let namesakes = |node| self.branches.get(&(reader, simple_name(node))).map_or(&[][..], Vec::as_slice);
        let mut candidates = namesakes(written).to_vec();
        for id in written.name.as_ref().and_then(|name| self.aliased.get(name)).into_iter().flatten() {
            let namesakes = namesakes(&self.reader[*id]);
            if comparison.spend_on(self.reader[*id].full_name()) && comparison.spend(namesakes.len()) {
                candidates.extend(namesakes.iter().find(|branch| *branch == id));
            }
        }
        candidates
    }

    /// Requires that the reader, or a branch of it, reads the type `writer`, which is not a union.
    fn branch(&self, reader: TypeId, writer: TypeId, comparison: &mut Comparison<'_>) {
        let written = &self.writer[writer];
        if !comparison.spend_on(written.full_name()) {
            return;
        }
        let mut candidates = self.candidates(reader, written, comparison);
        candidates.retain(|id| {
            let read = &self.reader[*id];
            comparison.spend_on(read.full_name())
                && comparison.spend_on(written.full_name())
                && corresponds(read, written)
        });
        // The type with the same full name is the likeliest to match, and explains a failure best.
        if let Some(at) = candidates.iter().position(|id| self.reader[*id].name == written.name) {
            candidates.swap(0, at);
        }
        if candidates.iter().any(|id| comparison.holds(self.pair(*id, writer))) {
            return;
        }
        match (candidates.first(), simple_name(written)) {
            (Some(id), Some(name)) => comparison.require(&format_args!("({name})"), self.pair(*id, writer)),
            (Some(id), None) => comparison.require(&"", self.pair(*id, writer)),
            (None, _) => comparison.fail(format_args!(
                "the {} schema can write {}, which the {} of the {} schema cannot read",
                self.direction.writer(),
                describe(written),
                describe(&self.reader[reader]),
                self.direction.reader(),
            )),
        }
    }

    fn fields(
        &self,
        read: &IndexMap<String, Field>,
        written: &IndexMap<String, Field>,
        comparison: &mut Comparison<'_>,
    ) {
        let reader = self.direction.reader();
        let writer = self.direction.writer();
        for (name, field) in read {
            let names = std::iter::once(name).chain(field.aliases.iter().filter(|alias| *alias != name));
            let mut sources = names.take_while(|name| comparison.spend_on(name)).filter_map(|name| written.get(name));
            match (sources.next(), sources.next()) {
                (Some(source), None) => {
                    comparison.require(&format_args!(".{name}"), self.pair(field.type_id, source.type_id));
                }
                (Some(_), Some(_)) => comparison.fail(format_args!(
                    "through its aliases, the field {name} matches several fields of the {writer} schema"
                )),
                (None, _) if field.default.is_none() => comparison.fail(format_args!(
                    "the field {name} has no default in the {reader} schema, and is missing from the {writer} schema"
                )),
                (None, _) => {}
            }
        }
    }
}

fn simple_name(node: &Type) -> Option<&str> {
    node.name.as_ref().map(Name::simple)
}

/// Whether the writer's type is promoted to the reader's, or is of the same kind and name.
fn corresponds(reader: &Type, writer: &Type) -> bool {
    match (&reader.kind, &writer.kind) {
        (Kind::Long, Kind::Int)
        | (Kind::Float, Kind::Int | Kind::Long)
        | (Kind::Double, Kind::Int | Kind::Long | Kind::Float)
        | (Kind::String, Kind::Bytes)
        | (Kind::Bytes, Kind::String) => true,
        (read, written) => {
            let is_alias = writer.name.as_ref().is_some_and(|name| reader.aliases.contains(name));
            read.name() == written.name() && (is_alias || simple_name(reader) == simple_name(writer))
        }
    }
}

fn describe(node: &Type) -> impl Display {
    fmt::from_fn(|out| match &node.name {
        Some(name) => write!(out, "{} {}", node.kind.name(), name.full()),
        None => out.write_str(node.kind.name()),
    })
}
