//! `milena topic alter`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use milena_cli::output::{Output, warn};
use milena_client::Admin;
use milena_client::admin::NewPartitions;
use milena_operations::cluster_state::min_isrs;
use milena_operations::policies;
use milena_operations::rebalance::Moves;

use crate::cluster::execute::{MAX_OUTAGE_SECONDS, UNFINISHED, parse_rate, unless_interrupted, with_progress};
use crate::cluster::moves;
use crate::{ItemResults, stranding};

#[derive(clap::Args)]
pub(super) struct Alter {
    /// The topic.
    topic: String,
    /// New total number of partitions.
    #[arg(long, short, required_unless_present = "replication_factor", conflicts_with = "replication_factor")]
    partitions: Option<i32>,
    /// New number of replicas of each partition. The command waits until they are in sync.
    #[arg(long, short, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    /// Limits the bytes per second that each broker sends and receives for a higher replication factor.
    #[arg(long, value_name = "BYTES", value_parser = parse_rate, default_value = "50MiB", conflicts_with = "partitions")]
    throttle: i64,
    /// Validates the change without applying it.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    stranding: stranding::Arguments,
}

impl Alter {
    pub(super) async fn run(&self, admin: &Admin, output: Output) -> Result<ExitCode> {
        let mut results = ItemResults::new(if self.dry_run { "can be altered" } else { "altered" });
        let item = format!("topic {}", self.topic);
        if let Some(count) = self.partitions {
            self.stranding.check(admin, &self.topic, count).await?;
            let new = NewPartitions { count, assignments: None };
            for (_, altered) in admin.create_partitions(vec![(self.topic.clone(), new)], self.dry_run).await? {
                results.add(output, &item, altered.map(drop));
            }
        }
        if let Some(factor) = self.replication_factor {
            self.change_factor(admin, factor.into(), output).await.context(item.clone())?;
            results.add(output, &item, Ok(()));
        }
        Ok(results.end(output))
    }

    async fn change_factor(&self, admin: &Admin, factor: usize, output: Output) -> Result<()> {
        let topic = admin.client().topic(&self.topic, false).await?;
        let most = topic.partitions.iter().map(|partition| partition.replicas.len()).max().unwrap_or(0);
        policies::of_topic(admin, &self.topic).await.check_reassignment(&self.topic, most, factor)?;

        let moves = Moves::to_factors(admin, BTreeMap::from([(self.topic.clone(), factor)])).await?;
        self.check_availability(admin, &moves, factor).await?;
        moves::print(&moves, output);
        if !self.dry_run {
            unless_interrupted(with_progress(admin, &moves, Some(self.throttle))).await.context(UNFINISHED)?;
        }
        Ok(())
    }

    /// `min.insync.replicas` counts only up to the number of replicas, so a topic below it rejects writes until the copy ends.
    async fn check_availability(&self, admin: &Admin, moves: &Moves, factor: usize) -> Result<()> {
        let changes = moves.partitions();
        if changes.iter().any(|change| change.copies == 0) {
            warn(&format!("topic {} loses replicas: all but {factor} of each partition are deleted", self.topic));
        }

        let described = moves.state.topics.iter().filter(|topic| topic.name == self.topic);
        let min_isr = min_isrs(admin, described).await.unwrap_or_default().remove(&self.topic).unwrap_or(1);
        let fewest = changes.iter().filter(|change| change.bytes > 0).map(|change| change.old.len()).min();
        let Some(fewest) = fewest.filter(|fewest| *fewest < min_isr) else { return Ok(()) };

        let seconds = moves.total().1 / self.throttle;
        let outage = format!(
            "writes with acks=all fail during the copy, for up to about {} s; to avoid that, first set \
             min.insync.replicas={fewest} for the topic, and raise it afterwards",
            seconds + 1
        );
        ensure!(
            seconds < MAX_OUTAGE_SECONDS,
            "nothing was changed, because {outage}. A --throttle that copies it within {MAX_OUTAGE_SECONDS} s is accepted too"
        );
        warn(&outage);
        Ok(())
    }
}
