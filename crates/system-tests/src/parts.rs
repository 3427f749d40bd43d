//! `cargo xtask files`: the tests of the storage and of Kafka's tools, in parts that run concurrently.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use milena_testkit::parallel;
use milena_testkit::server::Options;

use crate::Level;
use crate::storage::{
    binary, compacted, corrupt_files, corrupt_metadata, dump, failed_disk, handover, kafka_reads, killed, many, order,
    resumed,
};
use crate::tools::{self, aliases, outage, recorded};

/// Options of `cargo xtask files`.
#[derive(clap::Args)]
pub struct Args {
    /// Only these comma-separated parts
    #[arg(long, value_delimiter = ',', value_parser = PARTS.map(|part| part.name))]
    pub only: Vec<String>,
}

/// A group of checks with its own servers.
pub struct Part {
    /// Its name in `--only`.
    pub name: &'static str,
    /// The lowest level of `cargo xtask test` that includes the part.
    pub level: Level,
    /// Takes the server under test. Returns the number of checks.
    pub run: fn(&Options) -> Result<usize>,
}

impl Part {
    pub(crate) const fn new(name: &'static str, level: Level, run: fn(&Options) -> Result<usize>) -> Self {
        Self { name, level, run }
    }
}

/// All parts, the longest first.
pub const PARTS: [Part; 24] = [
    Part::new("consumer-tools", Level::Full, aliases::compare_consumer_tools),
    Part::new("handover", Level::Full, |options| handover::run(binary(options)?)),
    Part::new("aliases-kafka", Level::Full, aliases::compare_on_kafka),
    Part::new("corrupt-files", Level::Full, corrupt_files::compare),
    Part::new("aliases-recording", Level::Full, |options| recorded::ALIASES.check_recording(options)),
    Part::new("dump", Level::Full, |options| dump::compare(binary(options)?)),
    Part::new("tools", Level::Full, tools::compare),
    Part::new("running-tools", Level::Full, tools::running::compare),
    Part::new("compacted", Level::Full, compacted::compare),
    Part::new("group-tools-kafka", Level::Full, aliases::compare_group_tools_on_kafka),
    Part::new("group-tools-recording", Level::Full, |options| recorded::GROUP_TOOLS.check_recording(options)),
    Part::new("outage-tools-recording", Level::Full, outage::check_recording),
    Part::new("outage-commands", Level::Quick, outage::commands::run),
    Part::new("outage-tools", Level::Quick, outage::replay),
    Part::new("aliases", Level::Quick, |options| recorded::ALIASES.replay(options)),
    Part::new("many", Level::Full, many::starts),
    Part::new("kafka-reads", Level::Quick, kafka_reads),
    Part::new("resumed", Level::Full, resumed::run),
    Part::new("killed", Level::Quick, killed::run),
    Part::new("killed-full-disk", Level::Quick, killed::on_full_disk),
    Part::new("group-tools", Level::Quick, recorded::group_tools),
    Part::new("corrupt-metadata", Level::Quick, corrupt_metadata::starts),
    Part::new("failed-disk", Level::Quick, failed_disk::run),
    Part::new("order", Level::Quick, order::check),
];

/// Runs the named parts, or else all. A part that fails does not keep the others from running.
pub fn run(all: &[Part], only: &[String], options: &Options) -> Result<()> {
    let is_selected = |part: &&Part| only.is_empty() || only.iter().any(|name| name == part.name);
    let results = parallel::map(parallel::cores(), all.iter().filter(is_selected), |part| {
        let started = Instant::now();
        let count = (part.run)(options).context(part.name)?;
        ensure!(count > 0, "{}: nothing was checked", part.name);
        println!("{}: {count} checks, {:.1} s", part.name, started.elapsed().as_secs_f64());
        Ok(())
    });
    println!("{} parts passed", crate::count_passed(results)?);
    Ok(())
}
