//! `milena topic redrive`.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use milena_cli::commands::consume::filter;
use milena_cli::failure;
use milena_cli::output::{Output, Progress, Table, counted, print_error, warn};
use milena_client::Admin;
use milena_operations::abbreviate;
use milena_operations::dead_letters::{self, Access, Error, Outcome, Report};
use serde_json::json;

use crate::cluster::execute::unless_interrupted;

/// The failed letters whose errors are printed. The others are counted.
const MAX_PRINTED_FAILURES: u64 = 10;
/// For the abort after a signal, which ends the program within five seconds.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub(super) struct Redrive {
    /// The topic with the dead letters.
    #[arg(value_name = "QUEUE")]
    topic: String,
    /// Sends the letters to this topic, and not to the one in their headers.
    #[arg(long, value_name = "TOPIC")]
    to: Option<String>,
    /// Returns the letters. Without it, they are only counted.
    #[arg(long)]
    execute: bool,
    #[command(flatten)]
    filter: filter::Arguments,
}

#[derive(Default)]
struct Counts {
    letters: u64,
    already_returned: u64,
    failed: u64,
}

/// The counts for each topic that gets letters.
#[derive(Default)]
struct Tally(BTreeMap<Option<String>, Counts>);

impl Redrive {
    pub(super) async fn run(&self, admin: &Admin, output: Output) -> Result<ExitCode> {
        let filter = Arc::new(self.filter.parse()?);
        let access = Access::standalone(admin);
        if let Some(to) = &self.to {
            access.destination(to).await?;
        }
        let mut redrive = dead_letters::Redrive::open(access, &self.topic, !self.execute).await?;
        let mut spans = redrive.spans().await?;

        let total = spans.iter().map(|span| span.offsets.end.abs_diff(span.offsets.start)).sum();
        let mut progress = Progress::new(total, "offsets");
        let mut tally = Tally::default();
        let mut on_progress = |offsets, reports| {
            progress.add(offsets);
            tally.add(&self.topic, reports);
        };
        let work =
            async { Ok(redrive.send_matching(&mut spans, &filter, self.to.as_deref(), &mut on_progress).await?) };
        let outcome = unless_interrupted(work).await;
        progress.end();
        redrive.close(CLOSE_TIMEOUT).await;
        tally.add(&self.topic, redrive.take_reports());

        output.table(&tally.table());
        outcome.context("the redrive is unfinished, and the same command continues it")?;
        let unread = abbreviate(spans.iter().filter(|span| !span.offsets.is_empty()).map(|span| &span.at));
        if !unread.is_empty() {
            warn(&format!("the letters from an open transaction on are left to a later run: {unread}"));
        }

        let letters = counted(tally.sum(|counts| counts.letters), "letter", "letters");
        if !self.execute {
            output.note(&format!("nothing was changed; pass --execute to return {letters}"));
            return Ok(ExitCode::SUCCESS);
        }
        output.note(&format!("{letters} returned"));
        Ok(if tally.sum(|counts| counts.failed) == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

impl Tally {
    fn add(&mut self, queue: &str, reports: Vec<Report>) {
        for Report { place: (partition, offset), to, outcome } in reports {
            let counts = self.0.entry(to).or_default();
            match outcome {
                Outcome::Returned(_) => counts.letters += 1,
                Outcome::AlreadyReturned => counts.already_returned += 1,
                Outcome::Failed(error) => {
                    counts.failed += 1;
                    if self.sum(|counts| counts.failed) <= MAX_PRINTED_FAILURES {
                        let advice = if matches!(error, Error::NoTopic) { "  Name one with --to.\n" } else { "" };
                        let error = anyhow!(error).context(format!("letter {queue}:{partition}:{offset}"));
                        print_error(&(failure::text(&error) + advice));
                    }
                }
            }
        }
    }

    fn sum(&self, count: fn(&Counts) -> u64) -> u64 {
        self.0.values().map(count).sum()
    }

    fn table(&self) -> Table {
        let mut table = Table::new(["to", "letters", "already_returned", "failed"]);
        for (to, counts) in &self.0 {
            table.row([json!(to), json!(counts.letters), json!(counts.already_returned), json!(counts.failed)]);
        }
        table
    }
}
