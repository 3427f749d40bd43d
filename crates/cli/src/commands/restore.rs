//! The command line of `milena cluster restore`. `milena-storage-tools` implements it, because it reads the server's formats.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;

use crate::commands::assignments;
use crate::connect;

/// The implementation.
pub type Run = fn(&Arguments, &connect::Arguments) -> Result<ExitCode>;

/// Arguments of `milena cluster restore`.
#[derive(Default, clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// The store of the old and the new cluster, such as s3://bucket/prefix.
    #[arg(long, value_name = "URL", required_unless_present = "config", conflicts_with = "config")]
    pub remote_storage: Option<String>,
    /// Takes the store from a broker's properties file.
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Only this topic, by name or id; can be repeated.
    #[arg(long = "topic", short, value_name = "TOPIC", value_delimiter = ',')]
    pub topics: Vec<String>,
    /// The id of the old cluster or of its backups, if the store has several; `own` adds the offsets and schemas that this cluster has lost.
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    pub source: Option<String>,
    /// The number of an older backup, instead of the newest.
    #[arg(long, value_name = "NUMBER")]
    pub backup: Option<u64>,
    /// Lists the backups in the store, and needs no cluster.
    #[arg(long, conflicts_with_all = ["topics", "source", "backup", "set", "replay", "rehearse", "execute"])]
    pub list: bool,
    /// Overrides a config of the restored tiered topics, such as retention.ms=-1; can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Lets a stateful application rebuild its state: its group gets the start of its inputs as offsets; can be repeated.
    #[arg(long, value_name = "GROUP")]
    pub replay: Vec<String>,
    /// Lets a stateful application go on at its offsets, although it may lack its state; can be repeated.
    #[arg(long, value_name = "GROUP")]
    pub resume: Vec<String>,
    /// Restores the topics without their ACLs if this cluster has no authorizer, so that every client may use them.
    #[arg(long)]
    pub allow_no_authorizer: bool,
    /// Takes the topics from a cluster that may still be running, or back from one that has restored them.
    #[arg(long)]
    pub force: bool,
    /// Goes without any number of segments that the store denies or has archived.
    #[arg(long)]
    pub skip_unreadable: bool,
    /// Gives this cluster the topics to read, and leaves them to the cluster that has them.
    #[arg(long)]
    pub rehearse: bool,
    /// Applies the plan.
    #[arg(long)]
    pub execute: bool,
    /// Short for --output json.
    #[arg(long)]
    pub json: bool,
}

impl Arguments {
    /// The configs of `--set`.
    ///
    /// # Errors
    /// One is malformed.
    pub fn overrides(&self) -> Result<Vec<(String, String)>> {
        assignments(&self.set)
    }
}
