//! `milena mirror verify`.

use std::cell::{Cell, RefCell};

use anyhow::{Result, ensure};
use milena_cli::connect;
use milena_cli::output::{Progress, Table, counted, warn};
use milena_client::Admin;
use milena_operations::abbreviate;
use milena_operations::mirror::verify;
use serde_json::json;

use super::options::topic_pattern;
use super::source::SourceFlags;

#[derive(clap::Args)]
pub(super) struct Verify {
    /// The mirror's name.
    mirror: String,
    /// Compares only these topics; `*` stands for any text.
    #[arg(long, value_name = "PATTERN", value_delimiter = ',', value_parser = topic_pattern)]
    topic: Vec<String>,
    #[command(flatten)]
    source: SourceFlags,
}

impl Verify {
    pub(super) async fn run(&self, target: &Admin, at: &connect::Arguments) -> Result<()> {
        let source = self.source.connect(target, &self.mirror, at).await?;
        let progress = RefCell::new(None);
        let shown = Cell::new(0);
        let advance = |done: u64, total| {
            progress
                .borrow_mut()
                .get_or_insert_with(|| Progress::new(total, "offsets"))
                .add(done - shown.replace(done));
        };
        let results = verify::run(target, &source, &self.mirror, &self.topic, &advance).await?;
        drop(progress);
        ensure!(!results.is_empty(), "mirror {} has no topics to compare", self.mirror);
        let mut table = Table::new([
            "topic",
            "partition",
            "from",
            "to",
            "records",
            "removed",
            "expired",
            "not_copied",
            "difference",
        ]);
        for it in &results {
            table.row([
                json!(&*it.partition.topic),
                json!(it.partition.partition),
                json!(it.range.start),
                json!(it.range.end),
                json!(it.records),
                json!(it.removed),
                json!(it.expired),
                json!(it.not_copied),
                json!(it.difference.map(|difference| difference.to_string())),
            ]);
        }
        at.output().table(&table);
        let expired = abbreviate(results.iter().filter(|it| it.expired > 0).map(|it| &it.partition));
        if !expired.is_empty() {
            warn(&format!("this cluster has deleted old records that the source still has, in {expired}"));
        }
        let differing = abbreviate(results.iter().filter(|it| it.difference.is_some()).map(|it| &it.partition));
        ensure!(differing.is_empty(), "the clusters differ in {differing}");
        let records = counted(results.iter().map(|it| it.records).sum(), "record", "records");
        let rest = match results.iter().map(|it| it.not_copied.unsigned_abs()).sum() {
            0 => String::new(),
            offsets => format!("; the source has {}", counted(offsets, "later offset", "later offsets")),
        };
        at.output().note(&format!("no difference in {records}{rest}"));
        Ok(())
    }
}
