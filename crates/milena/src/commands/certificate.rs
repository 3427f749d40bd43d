//! `milena certificate`: renews the certificate of a node of `--secure`, and creates a CA to replace the cluster's.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use milena_cli::output::print;

use super::start::DEFAULT_SECURE_DIR;
use crate::certificates::{self, AUTHORITY_FILE, AUTHORITY_KEY_FILE, JoinSecret, NODE_FILE};

/// Subcommands of `milena certificate`.
#[derive(clap::Subcommand)]
pub enum Command {
    /// Replaces a node's key and certificate by ones for another year, with the same subject and hosts. A running node loads them.
    Renew {
        /// The directory with node.pem and ca.crt.
        #[arg(long, value_name = "DIR", default_value = DEFAULT_SECURE_DIR)]
        data_dir: PathBuf,
        /// The key of a CA in ca.crt, or the join secret. With -, it is read from standard input [default: ca.key in the directory]
        #[arg(long, value_name = "FILE")]
        ca_key: Option<PathBuf>,
    },
    /// Creates ca.crt and ca.key of a new CA for ten years, to replace that of a cluster.
    NewCa {
        /// The directory for the two files.
        dir: PathBuf,
    },
}

/// Runs a command on this machine's files.
pub fn run(command: &Command) -> Result<ExitCode> {
    match command {
        Command::Renew { data_dir, ca_key } => renew(data_dir, ca_key.as_deref())?,
        Command::NewCa { dir } => create_authority(dir)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn renew(dir: &Path, key: Option<&Path>) -> Result<()> {
    // In a directory that this user may not read, the error names that cause.
    let may_exist = |path: &Path| path.try_exists().unwrap_or(true);
    let file = dir.join(NODE_FILE);
    ensure!(may_exist(&file), "{} does not exist: give --data-dir the node's directory", file.display());
    let own_key = dir.join(AUTHORITY_KEY_FILE);
    ensure!(key.is_some() || may_exist(&own_key), "{} does not exist: give --ca-key a copy of it", own_key.display());

    let until = certificates::renew(dir, key.unwrap_or(&own_key))?;
    print(&format!("{} renewed until {until}\n", file.display()));
    Ok(())
}

fn create_authority(dir: &Path) -> Result<()> {
    for path in [AUTHORITY_KEY_FILE, AUTHORITY_FILE].map(|name| dir.join(name)) {
        ensure!(!path.exists(), "{} exists: name a new directory", path.display());
    }

    let authority = JoinSecret::generate()?.authority()?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir).with_context(|| format!("creating {}", dir.display()))?;
    certificates::write(dir, AUTHORITY_KEY_FILE, &authority.key().serialize_pem())?;
    certificates::write(dir, AUTHORITY_FILE, &authority.pem())?;
    print(&format!("{AUTHORITY_FILE} and {AUTHORITY_KEY_FILE} created in {}\n", dir.display()));
    Ok(())
}
