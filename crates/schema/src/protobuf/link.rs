//! Builds the model in two passes: the first declares all types, and the second resolves the names in fields and methods.

mod features;
mod fields;

use std::collections::{HashMap, HashSet};

use self::features::Features;
use super::ast::{self, Label, Syntax, is_identifier, text_option};
use super::imports::Files;
use super::model::{Definition, EnumType, GLOBAL, Kind, MessageId, MessageType, Model, ROOT_FILE, Symbol, SymbolId};
use super::scalar::Scalar;
use super::{Budget, built_in, descend, invalid};
use crate::{Checks, Result, SchemaError};

pub(super) fn link(files: &Files, checks: Checks) -> Result<Model> {
    let mut linker = Linker {
        files,
        checks,
        model: Model { symbols: vec![Symbol::default()], ..Model::default() },
        budget: Budget::default(),
        messages: Vec::new(),
        extends: Vec::new(),
        extension_ranges: HashMap::new(),
        extension_files: HashMap::new(),
        entry_names: HashSet::new(),
    };
    for (index, file) in files.loaded.iter().enumerate() {
        linker.declare_file(index, &file.path, &file.tree)?;
    }
    if !linker.model.versions.is_empty() {
        linker.model.visible = (0..files.loaded.len()).map(|file| files.visible(file)).collect();
    }
    for (scope, id, message) in std::mem::take(&mut linker.messages) {
        linker.define_message(scope, id, message)?;
    }
    // A client loads the imports first, so their extensions keep their numbers.
    let (own, imported): (Vec<_>, _) = linker.extends.drain(..).partition(|(scope, _)| scope.file == ROOT_FILE);
    for (scope, extend) in imported.into_iter().chain(own) {
        linker.define_extend(scope, extend)?;
    }
    let scope = Scope { symbol: linker.model.package, ..Scope::global(ROOT_FILE, "", files.root()) };
    for service in &files.root().services {
        linker.define_service(scope, service)?;
    }
    Ok(linker.model)
}

/// The place of a declaration.
#[derive(Clone, Copy)]
struct Scope {
    symbol: SymbolId,
    file: usize,
    features: Features,
    is_well_known: bool,
}

impl Scope {
    fn global(index: usize, path: &str, file: &ast::File) -> Self {
        let is_well_known = built_in::well_known(path).is_some();
        Self { symbol: GLOBAL, file: index, features: Features::of(file), is_well_known }
    }
}

struct Linker<'f> {
    files: &'f Files,
    checks: Checks,
    model: Model,
    budget: Budget,
    /// For the second pass, each with the scope inside it.
    messages: Vec<(Scope, MessageId, &'f ast::Message)>,
    extends: Vec<(Scope, &'f ast::Block)>,
    /// Sorted.
    extension_ranges: HashMap<MessageId, Vec<(i32, i32)>>,
    /// The first file that extends a message with a number.
    extension_files: HashMap<(MessageId, u32), usize>,
    /// The generated map entries. They are not in the tree of symbols, so that they hide no other type.
    entry_names: HashSet<(SymbolId, String)>,
}

impl<'f> Linker<'f> {
    fn full_name(&self, scope: Scope, name: &str) -> String {
        [self.model[scope.symbol].full_name.as_str(), if scope.symbol == GLOBAL { "" } else { "." }, name].concat()
    }

    fn error(&self, scope: Scope, name: &str, cause: &str) -> SchemaError {
        invalid(format!("{}: {cause}", self.full_name(scope, name)))
    }

    /// A rule for new schemas. The records of a stored schema can be read without it.
    fn require(&self, holds: bool, scope: Scope, name: &str, cause: &str) -> Result<()> {
        let is_checked = self.checks == Checks::Strict && scope.file == ROOT_FILE;
        if holds || !is_checked { Ok(()) } else { Err(self.error(scope, name, cause)) }
    }

    fn check_name(&self, scope: Scope, name: &str, is_unique: bool) -> Result<()> {
        self.require(is_identifier(name), scope, name, "a name must match [A-Za-z_][A-Za-z0-9_]*")?;
        self.require(is_unique, scope, name, "the name is defined twice")
    }

    fn add_symbol(&mut self, scope: Scope, name: &str, definition: Definition) -> Result<SymbolId> {
        let full_name = self.full_name(scope, name);
        self.budget.add_name(&full_name)?;
        let parent = Some(scope.symbol);
        self.model.symbols.push(Symbol { full_name, parent, children: HashMap::new(), file: scope.file, definition });
        Ok(SymbolId(self.model.symbols.len() - 1))
    }

    /// Two versions of a file can define the same name, and in a stored schema any two files.
    fn declare(&mut self, scope: Scope, name: &str, definition: Definition) -> Result<SymbolId> {
        self.check_name(scope, name, !self.entry_names.contains(&(scope.symbol, name.to_owned())))?;
        if name.is_empty() || name.contains('.') {
            return Err(self.error(scope, name, "the name has a misplaced dot"));
        }
        if let Some(first) = self.model.child(scope.symbol, name) {
            if definition == Definition::Package && self.model[first].definition == definition {
                return Ok(first);
            }
            let file = self.model[first].file;
            if file == scope.file || self.checks == Checks::Strict && !self.are_versions([file, scope.file]) {
                return Err(self.error(scope, name, "the name is defined twice"));
            }
        }
        let symbol = self.add_symbol(scope, name, definition)?;
        let first = *self.model.symbols[scope.symbol.0].children.entry(name.to_owned()).or_insert(symbol);
        if first != symbol && matches!(definition, Definition::Type(_)) {
            self.model.versions.entry(first).or_insert_with(|| vec![first]).push(symbol);
        }
        Ok(symbol)
    }

    fn are_versions(&self, [left, right]: [usize; 2]) -> bool {
        left != right && self.files.loaded[left].path == self.files.loaded[right].path
    }

    fn declare_file(&mut self, index: usize, path: &str, file: &'f ast::File) -> Result<()> {
        let mut scope = Scope::global(index, path, file);
        for (depth, part) in file.package.split_terminator('.').enumerate() {
            descend(depth)?;
            scope.symbol = self.declare(scope, part, Definition::Package)?;
        }
        let messages = self.declare_types(scope, &file.types)?;
        if index == ROOT_FILE {
            self.model.package = scope.symbol;
            self.model.roots = messages;
        }
        Ok(())
    }

    fn declare_types(&mut self, scope: Scope, types: &'f ast::Types) -> Result<Vec<MessageId>> {
        let is_nested = self.model[scope.symbol].definition != Definition::Package;
        let mut ids = Vec::new();
        for (index, message) in types.messages.iter().enumerate() {
            let id = MessageId(self.model.messages.len());
            let symbol = self.declare(scope, &message.name, Definition::Type(Kind::Message(id)))?;
            self.model.messages.push(MessageType {
                symbol,
                index,
                is_map_entry: is_nested && is_map_entry(message),
                is_well_known: scope.is_well_known,
                ..MessageType::default()
            });
            let inner = Scope { symbol, ..scope };
            self.messages.push((inner, id, message));
            self.model[id].nested = self.declare_types(inner, &message.types)?;
            ids.push(id);
        }
        for enumeration in &types.enums {
            self.declare_enum(scope, enumeration)?;
        }
        self.extends.extend(types.extends.iter().map(|extend| (scope, extend)));
        Ok(ids)
    }

    /// As in Java, values belong to their enum and not to the scope around it.
    fn declare_enum(&mut self, scope: Scope, enumeration: &ast::Enum) -> Result<()> {
        let symbol = self.declare(scope, &enumeration.name, Definition::Type(Kind::Enum(self.model.enums.len())))?;
        let mut linked = EnumType { symbol, is_proto2: scope.features.syntax == Syntax::Proto2, ..EnumType::default() };
        for value in &enumeration.values {
            let is_unique = !linked.numbers.contains_key(&value.name);
            self.check_name(Scope { symbol, ..scope }, &value.name, is_unique)?;
            // A descriptor may need this name as the value's prefix.
            self.budget.add_name(&enumeration.name)?;
            if is_unique {
                linked.indexes.entry(value.number).or_insert(linked.numbers.len());
                linked.numbers.insert(value.name.clone(), value.number);
            }
        }
        self.model.enums.push(linked);
        Ok(())
    }

    fn define_service(&mut self, scope: Scope, service: &ast::Service) -> Result<()> {
        let inner = Scope { symbol: self.declare(scope, &service.name, Definition::Service)?, ..scope };
        let mut names = HashSet::new();
        for method in &service.methods {
            self.check_name(inner, &method.name, names.insert(&method.name))?;
            for argument in [&method.request, &method.response] {
                self.resolve_message(inner, &method.name, &argument.type_name)?;
            }
        }
        Ok(())
    }

    /// Resolves a type for the field or method `user`.
    fn resolve(&mut self, scope: Scope, user: &str, name: &str) -> Result<Kind> {
        let Some(kind) = self.model.resolve_in(scope.file, scope.symbol, name) else {
            let hint =
                self.files.missing.as_ref().map(|path| format!(", {}{path} is not found", crate::MISSING_IMPORT));
            return Err(self.error(
                scope,
                user,
                &format!("the type {name} is not defined{}", hint.unwrap_or_default()),
            ));
        };
        let symbol = match kind {
            Kind::Scalar(_) => return Ok(kind),
            Kind::Enum(index) => self.model.enums[index].symbol,
            Kind::Message(id) => self.model[id].symbol,
        };
        self.budget.add_name(&self.model[symbol].full_name)?;
        if scope.file == ROOT_FILE {
            self.model.used_files.insert(self.model[symbol].file);
        }
        Ok(kind)
    }

    fn resolve_message(&mut self, scope: Scope, user: &str, name: &str) -> Result<MessageId> {
        match self.resolve(scope, user, name)? {
            Kind::Message(id) if !self.model[id].is_map_entry => Ok(id),
            _ => Err(self.error(scope, user, &format!("{name} is not a message type"))),
        }
    }
}

fn is_map_key(type_name: &str) -> bool {
    Scalar::from_keyword(type_name).is_some_and(|scalar| !scalar.is_float() && scalar != Scalar::Bytes)
}

/// The option `map_entry` is ignored on a message of another shape.
fn is_map_entry(message: &ast::Message) -> bool {
    let find = |name: &str, number| {
        let field = message.fields.iter().find(|field| field.name == name && field.number == number);
        field.filter(|field| field.key.is_none() && matches!(field.label, None | Some(Label::Optional)))
    };
    let ast::Types { messages, enums, extends } = &message.types;
    let others = [messages.len(), enums.len(), extends.len(), message.oneofs.len(), message.extensions.len()];
    text_option(&message.options, "map_entry") == Some("true")
        && !message.is_group
        && message.fields.len() == 2
        && others.iter().all(|&count| count == 0)
        && find("key", 1).is_some_and(|key| is_map_key(&key.type_name))
        && find("value", 2).is_some()
}
