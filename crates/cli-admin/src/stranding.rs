//! The flag that confirms more partitions for a compacted topic.

use anyhow::{Context, Result, bail};
use milena_client::Admin;
use milena_operations::stranding::{REASON, compacted, moves_keys, strands_values};

use crate::state_file::plan::Plan;
use crate::state_file::source::Problem;

/// The flag of the commands that add partitions.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Confirms more partitions for a compacted topic with records. The old values of the keys that move are never removed.
    #[arg(long)]
    allow_stranded_values: bool,
}

impl Arguments {
    /// Fails if growing to `count` partitions needs the flag and lacks it.
    pub(crate) async fn check(&self, admin: &Admin, topic: &str, count: i32) -> Result<()> {
        if !self.allow_stranded_values
            && strands_values(admin, topic, count).await.with_context(|| format!("topic {topic}"))?
        {
            bail!("nothing was changed: {}", objection(topic, count));
        }
        Ok(())
    }

    /// The changes that need the flag and lack it.
    pub(crate) async fn objections(&self, admin: &Admin, plan: &Plan) -> Result<Vec<Problem>> {
        let mut objections = Vec::new();
        if self.allow_stranded_values {
            return Ok(objections);
        }

        let grown = Vec::from_iter(plan.changes.iter().filter_map(|change| Some((change.growth()?, change.line))));
        let names = Vec::from_iter(grown.iter().map(|((topic, _), _)| (*topic).to_owned()));
        let compacted = compacted(admin, &names).await?;
        for ((topic, count), line) in grown {
            let compacts = compacted.contains(topic) || plan.changes.iter().any(|change| change.compacts(topic));
            if compacts && moves_keys(admin, topic, count).await? {
                objections.push(Problem { line, message: objection(topic, count) });
            }
        }
        Ok(objections)
    }
}

fn objection(topic: &str, count: i32) -> String {
    format!(
        "topic {topic} {REASON}; use `milena topic copy {topic} NEW --partitions {count}`, or pass --allow-stranded-values"
    )
}
