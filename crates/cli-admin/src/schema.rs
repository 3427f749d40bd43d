//! `milena schema`.

pub(super) mod archive;
pub(super) mod compare;
pub(super) mod file;
mod import;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use clap::builder::NonEmptyStringValueParser;
use milena_cli::commands;
use milena_cli::connect::{self, Properties};
use milena_cli::failure::{NotFound, reference_advice, usage};
use milena_cli::output::{Output, Table, print_data};
use milena_cli::registry;
use milena_schema::{RegistryClient, Setting, SubjectFilter, escape_subject, found};
use serde_json::{Value, json};

use self::file::SchemaFile;

/// The fields of a config whose values are JSON, and those whose values are text.
pub(super) const JSON_CONFIGS: [&str; 7] = [
    "normalize",
    "validateFields",
    "validateNewSchemas",
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
];
pub(super) const TEXT_CONFIGS: [&str; 4] = ["compatibility", "alias", "compatibilityPolicy", "compatibilityGroup"];

/// Arguments of `milena schema`.
#[derive(clap::Args)]
pub struct Arguments {
    /// A client setting, such as basic.auth.user.info=USER:PASSWORD
    #[arg(long, short = 'X', value_name = "NAME=VALUE", global = true)]
    property: Vec<String>,
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists the subjects, or the versions of one.
    #[command(visible_alias = "ls")]
    List {
        /// Lists the versions of this subject.
        subject: Option<String>,
        /// Includes the soft-deleted ones.
        #[arg(long)]
        deleted: bool,
    },
    /// Prints a schema.
    #[command(visible_alias = "describe")]
    Show {
        /// Subject name. With --id, it selects the context.
        #[arg(required_unless_present_any = ["id", "guid"])]
        subject: Option<String>,
        /// A number or `latest`.
        #[arg(long, default_value = "latest", conflicts_with_all = ["id", "guid"])]
        version: Version,
        /// Selects the schema by its id.
        #[arg(long)]
        id: Option<u32>,
        /// Selects the schema by its GUID.
        #[arg(long, conflicts_with_all = ["id", "subject"])]
        guid: Option<String>,
    },
    /// Registers a file as the next version of a subject, unless the subject has that schema.
    Register(SchemaFile),
    /// Checks a file against a subject, and exits with 1 if it is invalid or incompatible.
    Check {
        #[command(flatten)]
        schema: SchemaFile,
        /// Checks against this version only, in place of those that the subject's level names.
        #[arg(long)]
        version: Option<Version>,
    },
    /// Compares two versions of a subject, or a version with a file.
    #[command(visible_alias = "compare")]
    Diff(compare::Arguments),
    /// Deletes a subject or a version. It is a dry run without --execute.
    #[command(visible_alias = "rm")]
    Delete(Deletion),
    /// Shows or changes the compatibility level, the mode and the other settings of a subject or the registry.
    Config {
        /// Subject name, or :.NAME: for a context. The default is the whole registry.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        subject: Option<String>,
        /// Such as compatibility=FULL, normalize=true or mode=READONLY; can be repeated.
        #[arg(long, value_name = "NAME=VALUE")]
        set: Vec<String>,
        /// Removes all settings, so that the defaults apply.
        #[arg(long, conflicts_with = "set")]
        reset: bool,
    },
    /// Writes all subjects with their versions, ids and settings as JSON.
    Export {
        /// The file to write, or - for standard output.
        #[arg(default_value = "-")]
        file: PathBuf,
    },
    /// Adds the subjects of an export, with their ids. It can be interrupted and run again.
    Import {
        /// The file to read, or - for standard input.
        #[arg(default_value = "-")]
        file: PathBuf,
        /// Only checks for conflicts and counts the versions.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(clap::Args)]
struct Deletion {
    /// Subject name.
    subject: String,
    /// Deletes only this version: a number or `latest`.
    #[arg(long)]
    version: Option<Version>,
    /// Also removes the schemas, so that their records can no longer be read.
    #[arg(long)]
    permanent: bool,
    /// Carries the deletion out.
    #[arg(long)]
    execute: bool,
}

/// `None` is the latest version.
#[derive(Clone, Copy)]
struct Version(Option<u32>);

impl std::str::FromStr for Version {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(number @ 1..) => Ok(Self(Some(number))),
            _ if text == "latest" => Ok(Self(None)),
            _ => Err("expected a number from 1, or `latest`"),
        }
    }
}

/// Runs one of the schema commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let properties = commands::assignments(&arguments.property)?;
    let connection = arguments.at.registry_connection(properties.clone())?;
    commands::check_known(&connection, &properties, "a schema registry client", |_, _| Ok(false))?;
    let registry = &registry::client(&connection)?;
    let output = arguments.at.output();
    match &arguments.command {
        Command::List { subject: None, deleted } => output.table(&subjects(registry, *deleted)?),
        Command::List { subject: Some(subject), deleted } => output.table(&versions(registry, subject, *deleted)?),
        Command::Show { subject, version, id, guid } => {
            let subject = subject.as_deref().unwrap_or_default();
            let shown = match (id, guid) {
                (Some(id), _) => registry.version_with_id(*id, subject)?,
                (_, Some(guid)) => registry.version_with_guid(guid)?,
                _ => registry.version(subject, version.0)?,
            };
            if output.is_table() { print_data(&shown.definition.indented()) } else { output.value(&shown.to_json()) }
        }
        Command::Register(schema) => {
            let registered = registry.register(&schema.subject, &schema.read()?, schema.normalize);
            let (version, id) = registered.with_context(|| format!("registering {}", schema.name()))?;
            output.value(&json!({ "subject": schema.subject, "version": version, "id": id }));
        }
        Command::Check { schema, version } => return check(registry, output, schema, *version),
        Command::Diff(arguments) => compare::run(registry, output, arguments)?,
        Command::Delete(deletion) => delete(registry, output, deletion)?,
        Command::Config { subject, set, reset } => {
            output.value(&config(registry, subject.as_deref(), commands::assignments(set)?, *reset)?);
        }
        Command::Export { file } => archive::export(registry, output, file)?,
        Command::Import { file, dry_run } => import::run(registry, output, file, *dry_run)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn subjects(registry: &RegistryClient, with_deleted: bool) -> Result<Table> {
    let all = with_deleted.then(|| registry.subjects(SubjectFilter::Deleted)).transpose()?;
    let live = registry.subjects(SubjectFilter::Live)?;
    let mut table = with_deleted_column(&["subject"], with_deleted);
    for subject in all.as_ref().unwrap_or(&live) {
        table.row([json!(subject), json!(live.binary_search(subject).is_err())]);
    }
    Ok(table)
}

fn versions(registry: &RegistryClient, subject: &str, with_deleted: bool) -> Result<Table> {
    let mut table = with_deleted_column(&["version", "id", "type", "references"], with_deleted);
    for it in registry.history(subject)?.iter().filter(|it| with_deleted || !it.is_deleted) {
        let references = it.definition.references.iter().map(ToString::to_string).collect();
        table.row([
            json!(it.version),
            json!(it.id),
            json!(it.definition.schema_type),
            references,
            json!(it.is_deleted),
        ]);
    }
    Ok(table)
}

fn with_deleted_column(columns: &[&'static str], is_shown: bool) -> Table {
    let last: &[&str] = &["deleted"];
    if is_shown { Table::new([columns, last].concat()) } else { Table::new(columns).with_hidden_columns(last) }
}

/// The number of an existing version.
fn resolve(registry: &RegistryClient, subject: &str, version: Option<Version>) -> Result<Option<u32>> {
    version.map(|version| Ok(registry.version(subject, version.0)?.version)).transpose()
}

fn check(registry: &RegistryClient, output: Output, schema: &SchemaFile, version: Option<Version>) -> Result<ExitCode> {
    let subject = &schema.subject;
    let version = resolve(registry, subject, version)?;
    let messages = registry.incompatibilities(subject, version, &schema.read()?, schema.normalize)?;
    let name = schema.name();
    if !output.is_table() {
        output.value(&json!({ "subject": subject, "compatible": messages.is_empty(), "messages": messages }));
    } else if !messages.is_empty() {
        output.note(&format!("{name} is not compatible with {subject}:"));
        let advice = messages.iter().find_map(|message| reference_advice(message));
        messages.iter().map(String::as_str).chain(advice).for_each(|message| output.note(&format!("  {message}")));
    } else if found(registry.versions(subject, false))?.is_none() {
        output.note(&format!("{name} is compatible, because {subject} has no versions"));
    } else {
        output.note(&format!("{name} is compatible with {subject}"));
    }
    Ok(if messages.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn delete(registry: &RegistryClient, output: Output, deletion: &Deletion) -> Result<()> {
    let Deletion { ref subject, version, permanent, execute } = *deletion;
    // A retried deletion of `latest` would take a second version.
    let version = resolve(registry, subject, version)?;
    let is_selected = |number: &u32| version.is_none_or(|version| version == *number);
    let versions = Vec::from_iter(registry.versions(subject, permanent)?.into_iter().filter(is_selected));
    if versions.is_empty() {
        return Err(
            NotFound(format!("this version of {subject} is already soft-deleted; --permanent removes it")).into()
        );
    }
    // An alias deletes the versions of its target, so the output names that.
    let target = registry.version(subject, Some(versions[0]))?.subject;
    check_unreferenced(registry, subject, &versions, permanent)?;
    if execute && found(registry.versions(subject, false))?.iter().flatten().any(is_selected) {
        registry.delete(subject, version, false)?;
    }
    if execute && permanent {
        registry.delete(subject, version, true).context("soft-deleted, but not removed")?;
    }
    output.value(&json!({ "subject": target, "versions": versions, "permanent": permanent, "deleted": execute }));
    if !execute {
        output.note("This was a dry run. Add --execute to delete these versions.");
    }
    Ok(())
}

/// Fails if another schema refers to one of the versions. A soft-deleted one prevents only a permanent deletion.
fn check_unreferenced(registry: &RegistryClient, subject: &str, versions: &[u32], permanent: bool) -> Result<()> {
    let mut own_ids = Vec::new();
    // A version can refer to an earlier one that is deleted with it.
    for &version in versions.iter().rev() {
        own_ids.push(json!(registry.version(subject, Some(version))?.id));
        let path = format!("/subjects/{}/versions/{version}/referencedby?deleted={permanent}", escape_subject(subject));
        let ids = found(registry.request("GET", &path, None).map_err(|error| error.cause))?.unwrap_or_default();
        if let Some(id) = ids.as_array().into_iter().flatten().find(|id| !own_ids.contains(id)) {
            bail!("the schema with id {id} refers to version {version} of {subject}; delete that one first");
        }
    }
    Ok(())
}

/// Applies the changes, and returns the settings that are then in effect.
fn config(registry: &RegistryClient, subject: Option<&str>, changes: Properties, reset: bool) -> Result<Value> {
    let mut config = Value::Null;
    let mut mode = Value::Null;
    for (name, value) in changes {
        match &*name {
            "mode" => mode["mode"] = json!(value.to_uppercase()),
            name if TEXT_CONFIGS.contains(&name) => config[name] = json!(value),
            name if JSON_CONFIGS.contains(&name) => {
                config[name] =
                    serde_json::from_str(&value).map_err(|error| usage!("--set {name}: not JSON: {error}"))?;
            }
            // A registry would ignore it.
            _ => {
                return Err(usage!(
                    "--set {name}: expected mode, {}, {}",
                    TEXT_CONFIGS.join(", "),
                    JSON_CONFIGS.join(", ")
                ));
            }
        }
    }
    // A read-only subject rejects a change of its config.
    let mut steps = [(Setting::Mode, &mode), (Setting::Config, &config)];
    if mode["mode"].as_str().is_some_and(|mode| mode.starts_with("READONLY")) {
        steps.reverse();
    }
    for (setting, fields) in steps {
        if reset {
            found(registry.set(setting, subject, None))?;
        } else if fields["mode"] == "IMPORT" {
            // Without `force`, a registry removes the soft-deleted versions for good.
            let scope = subject.map(|subject| format!("/{}", escape_subject(subject))).unwrap_or_default();
            registry.request("PUT", &format!("/mode{scope}?force=true"), Some(fields)).map_err(|error| error.cause)?;
        } else if !fields.is_null() {
            registry.set(setting, subject, Some(fields))?;
        }
    }
    let mut effective = registry.setting(Setting::Config, subject, true)?;
    effective["mode"] = found(registry.setting(Setting::Mode, subject, true))?.unwrap_or_default()["mode"].take();
    Ok(effective)
}
