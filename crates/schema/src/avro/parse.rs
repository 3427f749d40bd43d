//! Parses an Avro schema by the rules of Apache Avro 1.12 for Java.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};

use indexmap::{IndexMap, IndexSet};

use super::model::{Field, Kind, Name, Schema, Type, TypeId};
use super::print::java_float;
use crate::json_value::{Comments, Json, Object, parse_documents};
use crate::limits::MAX_TOTAL_BYTES;
use crate::references::Distance;
use crate::{Checks, References, Result, SchemaError};

/// These are never properties, even of a type to which they do not apply.
const TYPE_ATTRIBUTES: &[&str] =
    &["type", "name", "namespace", "doc", "aliases", "fields", "symbols", "size", "items", "values"];
const FIELD_ATTRIBUTES: &[&str] = &["name", "type", "doc", "default", "order", "aliases"];

impl Schema {
    pub(crate) fn parse(text: &str, references: &References, checks: Checks) -> Result<Self> {
        let documents = parse_documents(text, references, Comments::Allowed)?;
        let mut parser = Parser {
            references,
            document: 0,
            types: Vec::new(),
            undefined: HashMap::new(),
            definitions: IndexMap::new(),
            name_bytes: 0,
            is_strict: false,
            checks_namespaces: checks == Checks::Strict,
        };
        for (name, json) in references.documents.iter().map(|it| &it.reference.name).zip(&documents) {
            parser.any_type(json, "").map_err(|error| error.within(format_args!("reference {name}")))?;
            parser.document += 1;
        }
        parser.is_strict = checks != Checks::Lenient;
        let root = parser.any_type(&documents[references.root()], "")?;
        if let Some((name, _)) = parser.undefined.iter().min_by_key(|(_, id)| id.0) {
            return invalid(format!("the type {} is not defined in the schema {}", name.full(), crate::UNDEFINED_TYPE));
        }
        let mut schema = Self { root, types: std::mem::take(&mut parser.types), conflict: None };
        schema.conflict = parser.conflict(&schema);
        if checks == Checks::Strict && schema.conflict.is_none() {
            schema.check_defaults()?;
        }
        Ok(schema)
    }
}

struct Parser<'j> {
    references: &'j References,
    /// The index of the document that is being parsed.
    document: usize,
    types: Vec<Type>,
    /// A name can be used before its definition.
    undefined: HashMap<Name, TypeId>,
    /// References can lead to several versions of a type.
    definitions: IndexMap<Name, Vec<Definition<'j>>>,
    /// The size of all full names so far. Each repeats its namespace, which the text has only once.
    name_bytes: usize,
    is_strict: bool,
    checks_namespaces: bool,
}

#[derive(Clone, Copy)]
struct Definition<'j> {
    id: TypeId,
    json: &'j Json,
    document: usize,
}

impl<'j> Parser<'j> {
    fn conflict(&self, schema: &Schema) -> Option<SchemaError> {
        let used = LazyCell::new(|| schema.used_types());
        self.definitions.iter().filter(|(_, versions)| versions.len() > 1).find_map(|(name, versions)| {
            let first = versions.iter().find(|it| schema[it.id].is_imported && used.contains(&it.id))?;
            let second = versions.iter().find(|it| !schema.encodes_alike(first.id, it.id))?;
            Some(self.references.conflict(&format!("the type {}", name.full()), [first.document, second.document]))
        })
    }

    fn in_reference(&self) -> bool {
        self.document < self.references.root()
    }

    /// The definition that is nearest to the current document.
    fn definition(&self, name: &Name) -> Option<Definition<'j>> {
        self.definitions
            .get(name)?
            .iter()
            .copied()
            .min_by_key(|it| self.references.distance(self.document, it.document))
    }

    fn add(&mut self, kind: Kind, properties: Object) -> TypeId {
        self.types.push(Type { kind, properties, ..Type::default() });
        TypeId(self.types.len() - 1)
    }

    fn any_type(&mut self, json: &'j Json, namespace: &str) -> Result<TypeId> {
        let type_name = match json {
            Json::Array(branches) => return self.union(branches, namespace),
            Json::String(name) => name,
            _ => match json.get("type") {
                Some(Json::String(name)) => name,
                Some(inner) if !self.is_strict => return self.wrapped(json, inner, namespace),
                _ => return invalid("a type must be a name, a union, or an object whose \"type\" is a string"),
            },
        };
        let kind = match (type_name.as_str(), json) {
            ("record" | "error" | "enum" | "fixed", Json::Object(_)) => return self.define(json, type_name, namespace),
            ("array", Json::Object(_)) => Kind::Array(self.any_type(required(json, "items")?, namespace)?),
            ("map", Json::Object(_)) => Kind::Map(self.any_type(required(json, "values")?, namespace)?),
            _ => match Kind::primitive(type_name) {
                Some(kind) => kind,
                None => return self.look_up(type_name, namespace),
            },
        };
        Ok(self.add(kind, properties(json, TYPE_ATTRIBUTES)))
    }

    /// The properties of `outer`, such as a logical type, apply to a type that is defined inside it.
    fn wrapped(&mut self, outer: &Json, inner: &'j Json, namespace: &str) -> Result<TypeId> {
        let known = self.types.len();
        let id = self.any_type(inner, namespace)?;
        if id.0 >= known {
            self.types[id.0].properties.extend(properties(outer, TYPE_ATTRIBUTES));
        }
        Ok(id)
    }

    fn union(&mut self, branches: &'j [Json], namespace: &str) -> Result<TypeId> {
        let mut ids = Vec::new();
        for branch in branches {
            ids.push(self.any_type(branch, namespace)?);
        }
        let mut names = HashSet::new();
        for branch in ids.iter().map(|id| &self.types[id.0]) {
            if matches!(branch.kind, Kind::Union(_)) {
                return invalid("a union contains a union");
            }
            if !names.insert(branch.full_name()) {
                return invalid(format!("a union contains {} twice", branch.full_name()));
            }
        }
        Ok(self.add(Kind::Union(ids), Object::new()))
    }

    fn qualify(&mut self, name: &str, namespace: &str) -> Result<Name> {
        let name = Name::new(name, namespace);
        self.name_bytes += name.full().len();
        if self.name_bytes > MAX_TOTAL_BYTES {
            return invalid(format!("the full names take more than {} MiB", MAX_TOTAL_BYTES >> 20));
        }
        Ok(name)
    }

    fn look_up(&mut self, written: &str, namespace: &str) -> Result<TypeId> {
        let name = self.qualify(written, namespace)?;
        let candidates = [self.definition(&name), self.definition(&Name::new(written, ""))];
        let is_unrelated =
            |it: &Definition<'_>| self.references.distance(self.document, it.document) == Distance::Unrelated;
        if let Some(definition) = candidates.into_iter().flatten().min_by_key(is_unrelated) {
            return Ok(definition.id);
        }
        let id = self.undefined.get(&name).copied().unwrap_or_else(|| self.declare(&name));
        self.undefined.insert(name, id);
        Ok(id)
    }

    fn declare(&mut self, name: &Name) -> TypeId {
        let id = self.add(Kind::Null, Object::new());
        self.types[id.0].name = Some(name.clone());
        id
    }

    fn check_name(&self, name: &str) -> Result<()> {
        let starts_well = name.starts_with(|c: char| c.is_alphabetic() || c == '_');
        if self.is_strict && !(starts_well && name.chars().all(|c| c.is_alphanumeric() || c == '_')) {
            return invalid(format!(
                "the name {name:?} must start with a letter or _, and have only letters, digits and _"
            ));
        }
        Ok(())
    }

    fn define(&mut self, json: &'j Json, type_name: &str, namespace: &str) -> Result<TypeId> {
        let Some(written) = string(json, "name") else { return invalid(format!("the {type_name} has no \"name\"")) };
        let name = self.qualify(written, string(json, "namespace").unwrap_or(namespace))?;
        let checked = if self.checks_namespaces { name.full() } else { name.simple() };
        checked.split('.').try_for_each(|part| self.check_name(part))?;
        if Kind::primitive(name.full()).is_some() {
            return invalid(format!("{written} is the name of a primitive type"));
        }
        if let Some(known) = self.definition(&name).filter(|it| it.document == self.document || !self.in_reference()) {
            if self.is_repetition(known, json) {
                return Ok(known.id);
            }
            if self.is_strict || !self.types[known.id.0].is_imported {
                return invalid(format!("the type {} is defined twice", name.full()));
            }
        }
        let id = self.undefined.remove(&name).unwrap_or_else(|| self.declare(&name));
        self.definitions.entry(name.clone()).or_default().push(Definition { id, json, document: self.document });
        let definition = self.named_type(json, type_name, &name);
        self.types[id.0] = definition.map_err(|error| error.within(format_args!("{type_name} {}", name.simple())))?;
        Ok(id)
    }

    /// Whether `json` defines a type again in the same way. A new schema may not repeat its own records.
    fn is_repetition(&self, known: Definition<'_>, json: &Json) -> bool {
        let is_allowed = !self.is_strict || self.types[known.id.0].is_imported || json.get("fields").is_none();
        let is_same = |key: &str| known.json.get(key) == json.get(key);
        is_allowed && ["type", "fields", "symbols", "size", "logicalType", "scale"].into_iter().all(is_same)
    }

    fn named_type(&mut self, json: &'j Json, type_name: &str, name: &Name) -> Result<Type> {
        let mut properties = properties(json, TYPE_ATTRIBUTES);
        let kind = match type_name {
            "enum" => {
                properties.shift_remove("default");
                self.enumeration(json)?
            }
            "fixed" => match required(json, "size")?.as_i64() {
                Some(size @ 0..=0x7fff_ffff) => Kind::Fixed(size as usize),
                _ => return invalid("\"size\" must be an integer from 0 to 2147483647"),
            },
            _ => self.record(json, name.namespace())?,
        };
        let mut aliases = IndexSet::new();
        for alias in strings(json, "aliases")? {
            let alias = self.qualify(alias, name.namespace())?;
            self.check_name(alias.simple())?;
            aliases.insert(alias);
        }
        Ok(Type {
            kind,
            name: Some(name.clone()),
            aliases,
            doc: string(json, "doc").map(str::to_owned),
            properties,
            is_error: type_name == "error",
            is_imported: self.in_reference(),
        })
    }

    fn enumeration(&self, json: &Json) -> Result<Kind> {
        required(json, "symbols")?;
        let mut symbols = IndexSet::new();
        for symbol in strings(json, "symbols")? {
            self.check_name(symbol)?;
            if !symbols.insert(symbol.to_owned()) {
                return invalid(format!("the symbol {symbol} is listed twice"));
            }
        }
        let default = string(json, "default");
        if let Some(default) = default.filter(|default| self.is_strict && !symbols.contains(*default)) {
            return invalid(format!("the default {default} is not one of the symbols"));
        }
        Ok(Kind::Enum { symbols, default: default.map(str::to_owned) })
    }

    fn record(&mut self, json: &'j Json, namespace: &str) -> Result<Kind> {
        let Some(list) = required(json, "fields")?.as_array() else { return invalid("\"fields\" must be an array") };
        let mut fields = IndexMap::with_capacity(list.len());
        for json in list {
            let Some(name) = string(json, "name") else { return invalid("a field has no \"name\"") };
            self.check_name(name)?;
            let field = self.field(json, namespace).map_err(|error| error.within(format_args!("field {name}")))?;
            if fields.insert(name.to_owned(), field).is_some() {
                return invalid(format!("the field {name} is defined twice"));
            }
        }
        Ok(Kind::Record(fields))
    }

    fn field(&mut self, json: &'j Json, namespace: &str) -> Result<Field> {
        let type_id = self.any_type(required(json, "type")?, namespace)?;
        let is_float = matches!(self.types[type_id.0].kind, Kind::Float | Kind::Double);
        // JSON has no number for NaN and the infinities, so the default of a float may be a string.
        let quoted = string(json, "default").filter(|_| is_float).and_then(|text| text.trim().parse::<f64>().ok());
        let order = match json.get("order").map(|order| order.as_str().unwrap_or("").to_lowercase()).as_deref() {
            None | Some("ascending") => None,
            Some("descending") => Some("descending"),
            Some("ignore") => Some("ignore"),
            Some(_) if !self.is_strict => None,
            Some(_) => return invalid("\"order\" must be ascending, descending or ignore"),
        };
        Ok(Field {
            type_id,
            default: quoted.map(|number| java_float(&number)).or_else(|| json.get("default").cloned()),
            doc: string(json, "doc").map(str::to_owned),
            order,
            aliases: strings(json, "aliases")?.into_iter().map(str::to_owned).collect(),
            properties: properties(json, FIELD_ATTRIBUTES),
        })
    }
}

fn invalid<T>(cause: impl Into<String>) -> Result<T> {
    Err(SchemaError::Schema(cause.into()))
}

fn required<'j>(json: &'j Json, key: &str) -> Result<&'j Json> {
    json.get(key).ok_or_else(|| SchemaError::Schema(format!("{key:?} is missing")))
}

fn string<'j>(json: &'j Json, key: &str) -> Option<&'j str> {
    json.get(key)?.as_str()
}

fn strings<'j>(json: &'j Json, key: &str) -> Result<Vec<&'j str>> {
    let strings = json.get(key).map_or(Some(Vec::new()), Json::as_strings);
    strings.ok_or_else(|| SchemaError::Schema(format!("{key:?} must be an array of strings")))
}

fn properties(json: &Json, attributes: &[&str]) -> Object {
    let entries = json.as_object().into_iter().flatten().filter(|(key, _)| !attributes.contains(&key.as_str()));
    entries.map(|(key, value)| (key.clone(), value.clone())).collect()
}
