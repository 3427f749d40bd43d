//! The normal form, which is the same for a text and for its descriptor.

use std::collections::BTreeMap;
use std::mem::take;

use super::Budget;
use super::ast::{Block, Constant, Enum, Field, File, Message, Options, Ranges, Syntax, Types, camel_case};
use super::model::{MessageId, Model, SymbolId};
use super::options::{self, Target};

pub(super) fn normalize(file: &File, model: &Model) -> File {
    let mut file = file.clone();
    let mut normalizer = Normalizer { model, scope: model.package, depth: 0, budget: Budget::default() };
    file.syntax.get_or_insert(Syntax::Proto2);
    file.imports.sort_unstable_by(|a, b| (&a.path, a.kind as u8).cmp(&(&b.path, b.kind as u8)));
    file.imports.dedup_by(|a, b| a.path == b.path && a.kind == b.kind);
    normalizer.options(Target::File, &mut file.options);
    normalizer.types(&mut file.types, &model.roots);
    for service in &mut file.services {
        normalizer.options(Target::Service, &mut service.options);
        for method in &mut service.methods {
            normalizer.qualify(&mut method.request.type_name);
            normalizer.qualify(&mut method.response.type_name);
            normalizer.options(Target::Method, &mut method.options);
        }
    }
    file
}

struct Normalizer<'m> {
    model: &'m Model,
    scope: SymbolId,
    depth: usize,
    budget: Budget,
}

impl Normalizer<'_> {
    fn qualify(&self, name: &mut String) {
        if let Some(kind) = self.model.resolve(self.scope, name) {
            *name = self.model.qualified(kind);
        }
    }

    /// Messages keep their order, because records contain their indexes.
    fn types(&mut self, types: &mut Types, ids: &[MessageId]) {
        for (mut message, &id) in take(&mut types.messages).into_iter().zip(ids) {
            if !self.model[id].is_map_entry {
                self.message(&mut message, id);
                types.messages.push(message);
            }
        }
        for enumeration in &mut types.enums {
            self.enumeration(enumeration);
        }
        let mut extends = BTreeMap::<String, Vec<Field>>::new();
        for mut extend in take(&mut types.extends).into_iter().filter(|extend| !extend.fields.is_empty()) {
            self.qualify(&mut extend.name);
            extends.entry(extend.name).or_default().extend(extend.fields);
        }
        for (name, mut fields) in extends {
            self.fields(&mut fields);
            types.extends.push(Block { name, options: Vec::new(), fields });
        }
    }

    fn message(&mut self, message: &mut Message, id: MessageId) {
        let outer = std::mem::replace(&mut self.scope, self.model[id].symbol);
        self.depth += 1;
        sort_ranges(&mut message.reserved);
        if message.extensions.iter().all(|ranges| ranges.options.is_empty()) {
            sort_ranges(&mut message.extensions);
        }
        for ranges in &mut message.extensions {
            self.options(Target::ExtensionRange, &mut ranges.options);
        }
        self.options(Target::Message, &mut message.options);
        self.fields(&mut message.fields);
        for oneof in &mut message.oneofs {
            self.options(Target::Oneof, &mut oneof.options);
            self.fields(&mut oneof.fields);
        }
        // The order decides between two fields with one number.
        if message.all_fields().all(|(field, _)| self.model[id].field_named(&field.name).is_some()) {
            message.oneofs.sort_by_key(|oneof| oneof.fields.first().map(|field| field.number));
        }
        self.types(&mut message.types, &self.model[id].nested);
        self.depth -= 1;
        self.scope = outer;
    }

    fn fields(&mut self, fields: &mut [Field]) {
        fields.sort_by_key(|field| field.number);
        for field in fields {
            let kind = self.model.resolve(self.scope, &field.type_name).expect("the file is linked");
            if let Some(entry) = self.model.map_entry(kind) {
                field.label = None;
                field.key = Some(self.model.qualified(entry.field(1).kind));
                field.type_name = self.model.qualified(entry.field(2).kind);
            } else if !field.is_group {
                field.type_name = self.model.qualified(kind);
            }
            // Some compilers write every field's JSON name into the descriptor.
            let json_name = camel_case(&field.name);
            field.options.retain(|(name, value)| name != "json_name" || value.as_str() != Some(&json_name));
            for (_, value) in field.options.iter_mut().filter(|(name, _)| name == "default") {
                if let Some(number) = options::numeric_default(kind, value) {
                    *value = Constant::Word(number);
                }
            }
            self.options(Target::Field, &mut field.options);
            field.order_options();
        }
    }

    fn enumeration(&mut self, enumeration: &mut Enum) {
        sort_ranges(&mut enumeration.reserved);
        self.options(Target::Enum, &mut enumeration.options);
        // The first value is the default.
        if let [_, others @ ..] = enumeration.values.as_mut_slice() {
            others.sort_by_key(|value| value.number);
        }
        for value in &mut enumeration.values {
            self.options(Target::EnumValue, &mut value.options);
        }
    }

    /// A known option gets the spelling that it has when it is read from a descriptor.
    fn options(&mut self, target: Target, options: &mut Options) {
        let mut encoded = Vec::new();
        let mut unknown = Vec::new();
        for (name, value) in options.iter() {
            match options::encode(self.model, self.scope, target, name, value) {
                Some(bytes) => encoded.extend(bytes),
                None => unknown.push((name.clone(), value.clone())),
            }
        }
        if !encoded.is_empty()
            && let Ok(known) = options::decode(self.model, target, &encoded, self.depth, &mut self.budget)
        {
            *options = known;
            options.append(&mut unknown);
        }
        sort_options(options);
    }
}

fn sort_options(options: &mut Options) {
    options.sort_by(|(a, _), (b, _)| a.trim_start_matches('(').cmp(b.trim_start_matches('(')));
    options.iter_mut().for_each(|(_, value)| sort_members(value));
}

fn sort_members(value: &mut Constant) {
    match value {
        Constant::Message(members) => sort_options(members),
        Constant::List(items) => items.iter_mut().for_each(sort_members),
        Constant::Word(_) | Constant::Bytes(_) => {}
    }
}

fn sort_ranges(statements: &mut Vec<Ranges>) {
    let mut numbers: Vec<_> = statements.iter_mut().flat_map(|ranges| take(&mut ranges.numbers)).collect();
    let mut names: Vec<_> = statements.iter_mut().flat_map(|ranges| take(&mut ranges.names)).collect();
    numbers.sort_unstable();
    names.sort_unstable();
    *statements = Ranges::separate(numbers, names);
}
