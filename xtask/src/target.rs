//! Selects the server that a command runs against.

use std::path::PathBuf;

use anyhow::{Result, bail};
use milena_testkit::server::{Kind, Options};
use milena_testkit::tool::Tool;

use crate::setup;

/// The option that chooses a build of Milena.
#[derive(clap::Args)]
pub(crate) struct Binary {
    /// The binary of Milena, instead of building it
    #[arg(long)]
    binary: Option<PathBuf>,
}

impl Binary {
    /// The absolute path of the given binary, or else of a new release build.
    pub(crate) fn path(&self) -> Result<PathBuf> {
        match &self.binary {
            Some(binary) => Ok(std::path::absolute(binary)?),
            None => crate::bench::build("release", "milena"),
        }
    }
}

/// The options that choose a server.
#[derive(clap::Args)]
pub(crate) struct Target {
    /// `milena` or `kafka`
    #[arg(long, default_value = "milena")]
    server: String,
    #[command(flatten)]
    binary: Binary,
}

impl Target {
    /// Fetches or builds the server, and returns the options to start it.
    pub(crate) fn options(&self) -> Result<Options> {
        let kind = match self.server.as_str() {
            "kafka" => Kind::Kafka(setup::fetch(Tool::Kafka)?),
            "milena" => Kind::Milena(self.binary.path()?),
            other => bail!("no server named {other}: milena and kafka exist"),
        };
        Ok(Options::new(kind))
    }
}
