//! `milena mirror promote`.

use anyhow::Result;
use milena_cli::output::{Output, Table, counted, warn};
use milena_client::Admin;
use milena_config::mirror::MAX_GAP;
use milena_operations::abbreviate;
use milena_operations::mirror::promote::{self, Promotion};
use milena_operations::mirror::{MirrorReport, NoticeKind, Report, State, TopicReport};
use serde_json::json;

use super::describe::{completeness, lag, state};
use super::options::{Execution, conclude, topic_pattern};

#[derive(clap::Args)]
pub(super) struct Promote {
    /// The mirror's name.
    mirror: String,
    /// Promotes only these topics; `*` stands for any text [default: the whole mirror]
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', value_parser = topic_pattern)]
    topic: Vec<String>,
    /// Fails over without the source: loses the records that are not copied yet, and aborts the open transactions.
    #[arg(long)]
    force: bool,
    /// Leaves this many offsets of each partition unused, for consumers that store their own and are ahead of the copy
    /// [default: the last known lag, plus the offsets that the topic's largest partition retains]
    #[arg(long, value_name = "N", requires = "force", value_parser = clap::value_parser!(i64).range(0..=MAX_GAP))]
    gap: Option<i64>,
    #[command(flatten)]
    execution: Execution,
}

impl Promote {
    pub(super) async fn run(&self, admin: &Admin, output: Output) -> Result<()> {
        let promotion =
            Promotion { mirror: self.mirror.clone(), topics: self.topic.clone(), is_forced: self.force, gap: self.gap };
        let report = Report::read(admin).await?;
        let mirror = report.mirror(&self.mirror)?;
        let topics = promotion.select(&report)?;
        let table = topic_table(output, topics.iter().copied());
        let given_up = Vec::from_iter(topics.iter().copied().filter(|topic| self.force && topic.state.is_mirrored()));
        let aborted = transactions(&given_up);
        // The mirror's own time leaves out halted partitions.
        let complete_ms = topics.iter().filter(|it| it.state.is_mirrored()).map(|it| it.sync.complete_as_of_ms).min();
        let gap = promotion.gaps(admin, &report).await?.into_values().max().unwrap_or(0);
        if output.is_table() {
            output.table(&table);
            if gap > 0 {
                output
                    .note(&format!("each partition leaves up to {gap} offsets unused, so that none names two records"));
            }
            if let Some(ms) = complete_ms {
                output.note(&completeness(mirror, ms));
            }
            if aborted.column("topic").next().is_some() {
                output.note("these transactions will be aborted:");
                output.table(&aborted);
            }
        }
        warn_of_losses(&given_up);
        let not_copied = show_other_state(output, mirror);
        let mut pending = promotion.pending(&report)?;
        let mut promoted = 0;
        if self.execution.execute {
            let report = self.execution.run(async |wait| promote::execute(admin, &promotion, wait).await).await?;
            promoted = promotion.select(&report)?.iter().filter(|topic| topic.state == State::Promoted).count();
            pending.clear();
            let began_ms = mirror.sync.as_ref().map_or(report.now_ms, |sync| sync.now_ms);
            if !self.force && topics.iter().any(|topic| topic.state.is_mirrored()) {
                warn_of_old_offsets(&report, report.mirror(&self.mirror)?, began_ms);
            }
        }
        pending.iter().for_each(|condition| output.note(&format!("would wait: {condition}")));
        let document = json!({
            "mirror": self.mirror,
            "forced": self.force,
            "gap": gap,
            "complete_as_of_ms": complete_ms.flatten(),
            "topics": table.value(),
            "aborted_transactions": aborted.value(),
            "pending": pending,
            "not_copied": not_copied,
            "source_emptied": mirror.emptied_source().is_some(),
        });
        let result = format!("{} promoted and writable", counted(promoted as u64, "topic is", "topics are"));
        conclude(output, document, self.execution.execute, &result);
        Ok(())
    }
}

pub(super) fn topic_table<'a>(output: Output, topics: impl IntoIterator<Item = &'a TopicReport>) -> Table {
    let mut table = Table::new(["topic", "state", "partitions", "last_known_lag"]);
    for it in topics {
        let lag = lag(output, it.last_known_lag(), it.state.is_mirrored());
        table.row([json!(it.name), state(output, it), json!(it.partitions.len()), lag]);
    }
    table
}

/// An application that reads another topic of the mirror from an old offset writes its output again.
fn warn_of_old_offsets(report: &Report, mirror: &MirrorReport, began_ms: i64) {
    let copied = report.topics_of(mirror).filter(|topic| topic.state.is_mirrored());
    let behind = abbreviate(copied.filter(|it| it.sync.complete_as_of_ms < Some(began_ms)).map(|it| &it.name));
    if !behind.is_empty() {
        warn(&format!("the group offsets are not current in {behind}; run `describe --wait` before you move a reader"));
    }
}

fn transactions(topics: &[&TopicReport]) -> Table {
    let mut table = Table::new(["topic", "partition", "producer_id", "first_offset"]);
    for topic in topics {
        for (index, partition) in topic.partitions.iter().enumerate() {
            for (producer_id, first_offset) in &partition.open_transactions {
                table.row([json!(topic.name), json!(index), json!(producer_id), json!(first_offset)]);
            }
        }
    }
    table
}

fn warn_of_losses(topics: &[&TopicReport]) {
    let warn_of = |text: &str, applies: fn(&TopicReport) -> bool| {
        let names = abbreviate(topics.iter().filter(|topic| applies(topic)).map(|topic| &topic.name));
        if !names.is_empty() {
            warn(&format!("{text}: {names}"));
        }
    };
    warn_of("the source may have more records than the last known lag, and they will be missing", |it| {
        it.lag().is_none()
    });
    warn_of("the source still responds, so a promotion without --force would lose nothing", |it| it.lag().is_some());
    warn_of("these topics have never caught up", |it| it.state == State::Copying);
    warn_of("the open transactions are unknown where no leader responds", |it| {
        it.partitions.iter().any(|partition| partition.leader.is_none())
    });
}

/// Names the state that applications would not find after a promotion. Returns the kinds that are never copied.
pub(super) fn show_other_state(output: Output, mirror: &MirrorReport) -> Vec<&'static str> {
    let not_copied = promote::not_copied(&mirror.settings);
    output.note(&format!("not copied, if the source has any: {}", not_copied.join(", ")));

    if let Some(halt) = mirror.emptied_source() {
        warn(halt);
    }
    let is_shortened = |kind: NoticeKind| kind.affects_promotion() && kind != NoticeKind::AclLocal;
    for line in mirror.notice_lines(|notice| notice.known_kind().is_none_or(is_shortened)) {
        warn(&line);
    }

    // Each of these may be a revoked right.
    for notice in mirror.notices().iter().filter(|notice| notice.known_kind() == Some(NoticeKind::AclLocal)) {
        warn(&notice.to_string());
    }
    let has_read_source = mirror.sync.as_ref().is_some_and(|sync| sync.acls > 0 || sync.complete_as_of_ms.is_some());
    if mirror.settings.copies_acls && !mirror.settings.is_promoted && !has_read_source {
        warn(
            "the ACLs have not been compared since the broker's start; check `milena acl list` for rights that the source has revoked",
        );
    }
    not_copied
}
