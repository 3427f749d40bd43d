//! The ALLOWs that this cluster has and the source lacks, in the commands of the way back.

use milena_cli::output::warn;
use milena_operations::acls::label;
use milena_operations::mirror::local_allows::{Choice, LocalAllows};
use serde_json::{Value, json};

#[derive(clap::Args)]
pub(super) struct AllowFlags {
    /// Keeps the ALLOWs that this cluster has and the source lacks.
    #[arg(long, conflicts_with = "drop_acls")]
    keep_acls: bool,
    /// Deletes them, because the source has revoked them.
    #[arg(long)]
    drop_acls: bool,
}

impl AllowFlags {
    pub(super) fn choice(&self) -> Choice {
        match (self.keep_acls, self.drop_acls) {
            (true, _) => Choice::Keep,
            (_, true) => Choice::Drop,
            _ => Choice::Undecided,
        }
    }
}

/// Names each of them, because a flag decides on all. Returns them for the plan's document, or null if they are unknown.
pub(super) fn show(allows: &LocalAllows, choice: Choice) -> Value {
    for warning in &allows.warnings {
        warn(warning);
    }
    if allows.is_unknown {
        warn("rights that the source has revoked may remain here; comparing the ACLs needs Describe on both clusters");
        return Value::Null;
    }

    let fate = match choice {
        Choice::Drop => "is deleted here",
        _ if allows.may_be_copies => "stays here unless the mirror has copied it",
        _ => "stays here",
    };
    let labels = Vec::from_iter(allows.acls.iter().map(label));
    for label in &labels {
        warn(&format!("the source lacks or has revoked {label}, which {fate}"));
    }
    json!(labels)
}
