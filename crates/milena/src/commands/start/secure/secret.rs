//! The options that give a new node the join secret.

use std::path::PathBuf;

use anyhow::{Context, Result};
use milena_cli::failure::usage;
use milena_config::properties::read_text;

use crate::certificates::JoinSecret;

const VARIABLE: &str = "MILENA_JOIN_SECRET";

/// The sources of the secret.
#[derive(clap::Args)]
#[group(id = "secret", multiple = false, requires_all = ["secure", "node_id"], conflicts_with = "nodes")]
pub(in crate::commands::start) struct SecretArguments {
    /// The join secret as 96 hex digits, which other users can see in the process list. Prefer --join-secret-file [default: $MILENA_JOIN_SECRET]
    #[arg(long, value_name = "SECRET")]
    join_secret: Option<String>,
    /// A copy of the first node's ca.key, which is the join secret of a --secure cluster, or a file with 96 hex digits. Only a new node needs it.
    #[arg(long, value_name = "FILE")]
    join_secret_file: Option<PathBuf>,
}

impl SecretArguments {
    /// Errors quote no argument, because the secret may have been given in place of a path.
    pub(super) fn read(&self) -> Result<Option<JoinSecret>> {
        let (source, text) = match (&self.join_secret, &self.join_secret_file, std::env::var_os(VARIABLE)) {
            (Some(text), _, _) => ("--join-secret", text.clone()),
            (_, Some(path), _) => ("--join-secret-file", read_text(path).context("cannot read --join-secret-file")?),
            (_, _, Some(text)) if !text.is_empty() => (VARIABLE, text.to_string_lossy().into_owned()),
            _ => return Ok(None),
        };
        let invalid = || usage!("{source} has no join secret: expected the first node's ca.key, or 96 hex digits");
        JoinSecret::parse(&text).map(Some).ok_or_else(invalid)
    }
}
