//! The sections `registry` and `schemas`.

mod compare;
mod model;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Result, ensure};
use milena_schema::{
    Definition, Format, Level, RegistryClient, SchemaReference, Setting, SubjectVersion, context_prefix, found,
};
use serde_json::{Value, json};

pub(super) use self::compare::compare;
use self::model::{COMPATIBILITY, Model, UNCHECKED};
use super::plan::{Action, Change, Field, Target};
use super::source::{Line, Problem};
use super::yaml::{NODE_BYTES, Node, Parsed, each, scalar};
use crate::schema::archive::scope;
use crate::schema::{JSON_CONFIGS, TEXT_CONFIGS, file};

/// Registries take about 1 MiB without the indentation. Parsed JSON can be a hundred times larger than its text.
const MAX_SCHEMA_BYTES: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Sections {
    /// It has only configs.
    pub(super) registry: Option<Subject>,
    pub(super) subjects: Option<BTreeMap<String, Subject>>,
}

impl Sections {
    /// The first line that needs a registry.
    pub(super) fn first_line(&self) -> Option<Line> {
        let registry = self.registry.iter().filter(|registry| !registry.configs.is_empty());
        registry.chain(self.subjects.iter().flat_map(BTreeMap::values)).map(|subject| subject.line).min()
    }
}

pub(super) struct Subject {
    line: Line,
    configs: Vec<Field>,
    versions: Vec<Version>,
}

struct Version {
    line: Line,
    /// The number by which references in the file name it. A registry may give it another.
    label: Option<u32>,
    definition: Definition,
    skips_check: bool,
}

pub(super) fn parse_registry(section: &Node) -> Parsed<Subject> {
    Ok(Subject { line: section.line, configs: parse_configs(section)?, versions: Vec::new() })
}

/// The schema files that a document names.
pub(super) fn files(root: &Node) -> impl Iterator<Item = PathBuf> {
    let subjects = root.get("schemas").and_then(|section| section.entries().ok()).unwrap_or_default();
    let versions = subjects.iter().filter_map(|subject| subject.get("versions")).flat_map(Node::one_or_many);
    versions.filter_map(|version| Some(version.line.resolve(version.get("file")?.text().ok()?)))
}

pub(super) fn parse(section: &Node, problems: &mut Vec<Problem>) -> BTreeMap<String, Subject> {
    each(section.entries(), problems, |node| {
        let name = &*node.key;
        if name.is_empty() || name.starts_with(":.:") || name.contains(char::is_control) {
            return Err(node.problem("a subject cannot be empty, begin with `:.:` or have control characters"));
        }
        node.check_keys(if name == context_prefix(name) { &["configs"] } else { &["configs", "versions"] })?;
        let configs = node.get("configs").map_or(Ok(Vec::new()), parse_configs)?;
        let items = node.get("versions").map(Node::items).transpose()?.unwrap_or_default();
        let versions = items.iter().map(parse_version).collect::<Parsed<Vec<_>>>()?;
        let mut labels = BTreeSet::new();
        if let Some(twin) = versions.iter().find(|it| it.label.is_some_and(|label| !labels.insert(label))) {
            return Err(Problem::at(twin.line, format!("{name}: duplicate version")));
        }
        Ok((name.to_owned(), Subject { line: node.line, configs, versions }))
    })
}

fn parse_configs(configs: &Node) -> Parsed<Vec<Field>> {
    configs.check_keys(&[&TEXT_CONFIGS[..], &JSON_CONFIGS].concat())?;
    let field = |node: &Node| {
        let value = match &*node.key {
            COMPATIBILITY => one_of(node, &Level::ALL.map(|level| level.name))?,
            "compatibilityPolicy" => one_of(node, &["STRICT", "LENIENT"])?,
            "normalize" | "validateFields" | "validateNewSchemas" => node.boolean()?.to_string(),
            name if JSON_CONFIGS.contains(&name) => model::text(&parse_object(node)?),
            _ => node.string()?,
        };
        Ok(Field::new(&node.key, node.line, value))
    };
    configs.entries()?.iter().map(field).collect()
}

fn one_of(node: &Node, names: &[&str]) -> Parsed<String> {
    let name = Some(node.text()?.to_uppercase()).filter(|name| names.contains(&&**name));
    name.ok_or_else(|| node.problem(format!("expected {}", names.join(", "))))
}

fn parse_object(node: &Node) -> Parsed<Value> {
    node.line.charge(node.text()?.matches([',', '[', '{']).count() * 4 * NODE_BYTES)?;
    serde_json::from_str(node.text()?)
        .map(Value::Object)
        .map_err(|error| node.problem(format!("not a JSON object: {error}")))
}

fn parse_version(node: &Node) -> Parsed<Version> {
    node.check_keys(&["version", "type", "schema", "file", "references", "metadata", "ruleSet", "skip_check"])?;
    let (text, path) = match (node.get("schema"), node.get("file")) {
        (Some(schema), None) => (schema.text()?.to_owned(), Default::default()),
        (None, Some(name)) => {
            name.line.charge(0)?;
            let path = name.line.resolve(&name.string()?);
            (file::read(&path).map_err(|error| name.problem(format!("{error:#}")))?, path)
        }
        _ => return Err(node.problem("expected either `schema` or `file`")),
    };
    node.line.charge(text.len())?;
    if text.len() > MAX_SCHEMA_BYTES {
        return Err(node.problem(format!("the schema is larger than {} MiB", MAX_SCHEMA_BYTES >> 20)));
    }
    let schema_type = match (node.get("type"), file::detect(&path, &text)) {
        (None, Ok(format)) => format.schema_type().to_owned(),
        _ => one_of(node.required("type")?, &[Format::Avro, Format::Protobuf, Format::Json].map(Format::schema_type))?,
    };
    let references = node.get("references").map(Node::items).transpose()?.unwrap_or_default();
    let object = |key| node.get(key).map_or(Ok(Value::Null), parse_object);
    let definition = Definition {
        schema_type,
        text,
        references: references.iter().map(parse_reference).collect::<Parsed<_>>()?,
        metadata: object("metadata")?,
        rule_set: object("ruleSet")?,
    };
    let label = node.get("version").map(Node::positive).transpose()?;
    Ok(Version { line: node.line, label, definition, skips_check: node.flag("skip_check")? })
}

fn parse_reference(node: &Node) -> Parsed<SchemaReference> {
    node.check_keys(&["name", "subject", "version"])?;
    Ok(SchemaReference {
        name: node.required("name")?.string()?,
        subject: node.required("subject")?.string()?,
        version: node.get("version").map(Node::positive).transpose()?,
    })
}

/// Makes one change in the registry.
pub(super) fn write(registry: &RegistryClient, change: &Change) -> Result<()> {
    match &change.target {
        Target::SchemaConfig(name, config) => {
            set_config(registry, name, config, change.fields.iter().any(|field| field.new.is_none()))
        }
        Target::Schema { subject, version, .. } if change.action == Action::Delete => {
            Ok(registry.delete(subject, Some(*version), false)?)
        }
        Target::Schema { subject, version, definition, skips_check } => {
            let register = || registry.register(subject, definition, false);
            let (number, _) = if *skips_check {
                let config = found(registry.setting(Setting::Config, Some(subject), false))?.unwrap_or_default();
                set_config(registry, subject, &json!({ COMPATIBILITY: UNCHECKED }), false)?;
                let registered = register();
                set_config(registry, subject, &config, config[COMPATIBILITY].is_null())?;
                registered?
            } else {
                register()?
            };
            // Later changes may refer to the planned number.
            ensure!(number == *version, "the registry has it as version {number}");
            Ok(())
        }
        other => unreachable!("{} is not in the registry", other.label()),
    }
}

/// A registry removes a field only with the whole config.
fn set_config(registry: &RegistryClient, name: &str, config: &Value, removes_fields: bool) -> Result<()> {
    if removes_fields {
        found(registry.set(Setting::Config, scope(name), None))?;
    }
    if config.as_object().is_some_and(|fields| !fields.is_empty()) {
        registry.set(Setting::Config, scope(name), Some(config))?;
    }
    Ok(())
}

/// Adds both sections to the file.
pub(super) fn export(registry: &RegistryClient, file: &mut Value) -> Result<()> {
    let model = Model::load(registry)?;
    let configs =
        |name: &str| Value::from_iter(model.values(name).into_iter().map(|(key, value)| (key, scalar(&value))));
    let mut subjects = json!({});
    for name in model.names() {
        if !model.values(&name).is_empty() {
            subjects[&name]["configs"] = configs(&name);
        }
        if model.live(&name).next().is_some() && !model.is_alias(&name) {
            subjects[&name]["versions"] = model.live(&name).map(|version| export_version(&model, version)).collect();
        }
    }
    // The export of an unused registry also applies to a cluster without one.
    let is_unused = subjects == json!({}) && configs("") == json!({ COMPATIBILITY: Level::DEFAULT.name });
    file["registry"] = if is_unused { json!({}) } else { configs("") };
    file["schemas"] = subjects;
    Ok(())
}

fn export_version(model: &Model, SubjectVersion { subject, version, definition, .. }: &SubjectVersion) -> Value {
    let mut item = json!({ "version": version, "type": definition.schema_type.to_lowercase() });
    // It was registered under another level, or after a version that has been deleted.
    if model.check_compatibility(subject, *version, definition).is_err() {
        item["skip_check"] = json!(true);
    }
    if !definition.references.is_empty() {
        item["references"] = definition.add_to(json!({}))["references"].take();
    }
    for (key, value) in definition.contract() {
        item[key] = json!(format!("{value:#}\n"));
    }
    item["schema"] = json!(definition.indented());
    item
}
