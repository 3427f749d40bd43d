//! `milena user`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_cli::connect;
use milena_cli::failure::usage;
use milena_cli::input::text;
use milena_cli::output::{Output, Table, warn};
use milena_client::admin::ScramMechanism;
use milena_client::{Admin, Error};
use milena_operations::lockout::AccessChange;
use milena_operations::users::other_credential;
use milena_protocol::ErrorCode;
use serde_json::json;

use super::{ItemResults, lockout};

/// Limit on a password file.
pub(super) const MAX_PASSWORD_BYTES: usize = 1 << 20;

/// Arguments of `milena user`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    /// SCRAM-SHA-256 or SCRAM-SHA-512 [default: both]
    #[arg(long, global = true, value_parser = mechanism)]
    mechanism: Option<ScramMechanism>,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists the users' credentials.
    #[command(visible_alias = "ls")]
    List,
    /// Creates a user, or changes its password.
    Set {
        /// The user's name.
        name: String,
        /// A file with the password as its only line; - for standard input.
        #[arg(long, value_name = "FILE")]
        password_file: PathBuf,
        /// How often the password is hashed, from 4096 to 16384.
        #[arg(long, default_value_t = *ScramMechanism::ITERATIONS.start())]
        iterations: i32,
    },
    /// Deletes users. Milena also closes their connections.
    Delete {
        /// The users' names.
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        lockout: lockout::Arguments,
    },
}

pub(super) fn mechanism(name: &str) -> Result<ScramMechanism, &'static str> {
    ScramMechanism::from_name(&name.to_ascii_uppercase()).ok_or("expected SCRAM-SHA-256 or SCRAM-SHA-512")
}

/// Runs one of the user commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    let mechanisms = arguments.mechanism.as_ref().map_or(&ScramMechanism::ALL[..], std::slice::from_ref);
    arguments.at.with_admin(async |admin| match &arguments.command {
        Command::List => list(admin, output, mechanisms).await.context("listing users"),
        Command::Set { name, password_file, iterations } => {
            let password = read_password(password_file)?;
            let mut results = ItemResults::new("set");
            for mechanism in mechanisms {
                let outcome = admin.set_scram_credential(name, *mechanism, &password, *iterations).await;
                if outcome.is_ok()
                    && arguments.mechanism.is_some()
                    && let Ok(Some(other)) = other_credential(admin, name, *mechanism).await
                {
                    let other = other.mechanism.name();
                    warn(&format!(
                        "the {other} credential of user {name} stays valid; omit --mechanism to replace both"
                    ));
                }
                results.add(output, &format!("{} password of user {name}", mechanism.name()), outcome);
            }
            Ok(results.end(output))
        }
        Command::Delete { names, lockout } => {
            let credentials = names.iter().flat_map(|name| mechanisms.iter().map(|it| (name.clone(), *it)));
            let change = AccessChange { deleted_credentials: credentials.collect(), ..AccessChange::default() };
            lockout.check(admin, &change).await?;

            // The caller's own credential goes last, because its connections close with it.
            let (own_name, own_mechanism) = admin.client().password_login().unzip();
            let mut names = names.clone();
            names.sort_by_key(|name| Some(name.as_str()) == own_name);
            let mut mechanisms = mechanisms.to_vec();
            mechanisms.sort_by_key(|mechanism| Some(mechanism.name()) == own_mechanism);

            let mut results = ItemResults::new("deleted");
            for name in &names {
                results.add(output, &format!("user {name}"), delete(admin, name, &mechanisms).await);
            }
            Ok(results.end(output))
        }
    })
}

pub(super) fn read_password(path: &Path) -> Result<String> {
    let content = text::read_bytes(path, MAX_PASSWORD_BYTES)
        .and_then(|bytes| text::from_bytes(&bytes))
        .with_context(|| format!("reading {}", text::name(path)))?;
    match content.lines().collect::<Vec<_>>()[..] {
        [password] if !password.is_empty() => Ok(password.to_owned()),
        _ => Err(usage!("{}: expected one line with the password", text::name(path))),
    }
}

async fn list(admin: &Admin, output: Output, mechanisms: &[ScramMechanism]) -> Result<ExitCode> {
    let mut table = Table::new(["user", "mechanism", "iterations"]);
    for it in admin.list_scram_credentials().await?.iter().filter(|it| mechanisms.contains(&it.mechanism)) {
        table.row([json!(it.user), json!(it.mechanism.name()), json!(it.iterations)]);
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

/// Succeeds if the user had a credential for any of the mechanisms.
async fn delete(admin: &Admin, name: &str, mechanisms: &[ScramMechanism]) -> Result<(), Error> {
    let mut outcome = Err(ErrorCode::RESOURCE_NOT_FOUND.into());
    for mechanism in mechanisms {
        match admin.delete_scram_credential(name, *mechanism).await {
            Ok(()) => outcome = Ok(()),
            Err(error) if error.code() == Some(ErrorCode::RESOURCE_NOT_FOUND) => outcome = outcome.or(Err(error)),
            Err(error) => return Err(error),
        }
    }
    outcome
}
