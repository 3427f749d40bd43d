//! `milena profile`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_cli::client_settings::{entries, java_name};
use milena_cli::commands;
use milena_cli::connect::SERVERS_KEY;
use milena_cli::failure::{NotFound, usage};
use milena_cli::output::{Format, Output, Table};
use milena_cli::profiles;
use milena_config::properties::Property;
use milena_config::secrets::{HIDDEN, hide_stray_lines, is_secret, redact};
use serde_json::json;

use super::ItemResults;

/// Arguments of `milena profile`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Output format
    #[arg(long, short, value_enum, global = true, default_value_t)]
    output: Format,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists profiles.
    #[command(visible_alias = "ls")]
    List,
    /// Shows the configs of a profile, without secrets.
    Describe {
        /// Profile name.
        profile: String,
    },
    /// Creates or changes a profile.
    Set {
        /// Profile name.
        profile: String,
        /// Client configs, such as bootstrap.servers=kafka:9092
        #[arg(value_name = "NAME=VALUE", required_unless_present = "from_file")]
        values: Vec<String>,
        /// Copies the configs of a properties file first.
        #[arg(long, value_name = "FILE")]
        from_file: Option<PathBuf>,
    },
    /// Removes configs from a profile.
    Unset {
        /// Profile name.
        profile: String,
        /// Config names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Makes a profile the default for commands that name no cluster.
    Use {
        /// Profile name.
        #[arg(required_unless_present = "none")]
        profile: Option<String>,
        /// Clears the default.
        #[arg(long, conflicts_with = "profile")]
        none: bool,
    },
    /// Deletes a profile.
    #[command(visible_alias = "rm")]
    Delete {
        /// Profile name.
        profile: String,
    },
}

/// Runs one of the profile commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = Output::new(arguments.output);
    let (profile, verb, outcome) = match &arguments.command {
        Command::List => return list(output),
        Command::Describe { profile } => return describe(output, profile),
        Command::Set { profile, values, from_file } => {
            (Some(profile), "saved", set(profile, values, from_file.as_deref()))
        }
        Command::Unset { profile, names } => (Some(profile), "saved", unset(profile, names)),
        Command::Delete { profile } => (Some(profile), "deleted", delete(profile)),
        Command::Use { profile, .. } => {
            profile.as_deref().map(profiles::find).transpose()?;
            (profile.as_ref(), "is the default", profiles::set_current(profile.as_deref()))
        }
    };
    outcome?;
    let mut results = ItemResults::new(verb);
    results.add(output, &profile.map_or("no profile".to_owned(), |name| format!("profile {name}")), Ok(()));
    Ok(results.end(output))
}

fn list(output: Output) -> Result<ExitCode> {
    let mut table = Table::new(["profile", "default", "bootstrap_servers"]).with_hidden_columns(&["file"]);
    let current = profiles::current()?;
    for name in profiles::names()? {
        let path = profiles::path(&name)?;
        let servers = entries(&path)?
            .into_iter()
            .filter(|it| java_name(&it.name) == SERVERS_KEY)
            .max_by_key(|it| it.name == SERVERS_KEY)
            .map(|it| redact(&it.value).into_owned());
        table.row([json!(name), json!(current == Some(name)), json!(servers), json!(path.to_string_lossy())]);
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

fn describe(output: Output, profile: &str) -> Result<ExitCode> {
    let mut table = Table::new(["name", "value"]);
    for Property { name, value, .. } in hide_stray_lines(entries(&profiles::find(profile)?)?) {
        let has_credentials = value.contains("LoginModule") || (name.ends_with(".url") && value.contains('@'));
        let is_secret = is_secret(&name) || has_credentials || redact(&value).contains(HIDDEN);
        table.row([json!(name), json!(if is_secret { "(secret)" } else { &value })]);
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

fn set(profile: &str, values: &[String], file: Option<&Path>) -> Result<()> {
    let path = profiles::path(profile)?;
    let mut text = if path.exists() { profiles::read(&path)? } else { String::new() };
    let copied = file.map(entries).transpose()?.into_iter().flat_map(hide_stray_lines).map(|it| (it.name, it.value));
    for (key, mut value) in copied.chain(commands::assignments(values)?) {
        if key.is_empty() || !key.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c)) {
            return Err(usage!("`{key}` is not the name of a config"));
        }
        // A profile is used from any directory.
        if (key.ends_with(".location") || key.ends_with(".keytab")) && Path::new(value.trim()).exists() {
            value = std::path::absolute(value.trim())?.display().to_string();
        }
        text = profiles::edit(&text, &key, Some(&value))?;
    }
    profiles::write(&path, &text)
}

fn unset(profile: &str, names: &[String]) -> Result<()> {
    let path = profiles::find(profile)?;
    let existing = entries(&path)?;
    if let Some(name) = names.iter().find(|name| existing.iter().all(|it| it.name != **name)) {
        return Err(NotFound(format!("profile {profile} has no config {name}")).into());
    }
    let text = names.iter().try_fold(profiles::read(&path)?, |text, name| profiles::edit(&text, name, None))?;
    profiles::write(&path, &text)
}

fn delete(profile: &str) -> Result<()> {
    std::fs::remove_file(profiles::find(profile)?).with_context(|| format!("deleting profile {profile}"))?;
    if profiles::current()?.as_deref() == Some(profile) { profiles::set_current(None) } else { Ok(()) }
}
