//! `milena export`.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_cli::connect::{self, Properties};
use milena_cli::input::text;
use milena_cli::output::{Format, escape_except_layout, print_data, yaml_file};

use super::schema::archive;
use super::state_file::plan::Kind;
use super::state_file::{self, Cluster, find_registry};

/// Arguments of `milena export`.
#[derive(clap::Args)]
pub struct Arguments {
    /// The file to write or replace, or - for standard output.
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Exports only these parts of the cluster's state [default: all but users]
    #[arg(long, value_name = "KINDS", value_delimiter = ',', default_value = Kind::WITHOUT_USERS, hide_default_value = true)]
    only: Vec<Kind>,
    #[command(flatten)]
    at: connect::Arguments,
}

/// Writes the state of a cluster as `milena apply` reads it.
pub fn run(Arguments { file, only, at }: &Arguments) -> Result<ExitCode> {
    let connection = at.connection(Properties::new())?;
    let registry = find_registry(&connection, only.contains(&Kind::Schemas))
        .context("exporting schemas, which --only can leave out")?;
    let state =
        connect::run(&connection, async |admin| state_file::export(&Cluster::new(admin, registry), only).await)?;
    let document = if at.format() == Format::Json { format!("{state:#}\n") } else { yaml_file(&state) };
    let document = escape_except_layout(&document);
    if text::is_stdin(file) {
        print_data(&document);
    } else {
        archive::write(file, &document).with_context(|| format!("writing {}", file.display()))?;
    }
    Ok(ExitCode::SUCCESS)
}
