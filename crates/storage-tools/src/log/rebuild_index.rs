//! `milena log rebuild-index`: rebuilds missing or corrupt index files.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use milena_io::{Disk, RealDisk};
use milena_log::{LogDirectory, PartitionDirName, RebuildReport, RebuiltIndex, UnreadableSegment, counted};

use super::bar;

const EXAMPLES: &str = "\
Examples:
  milena log rebuild-index /var/lib/milena/orders-0     one partition
  milena log rebuild-index /var/lib/milena              all partitions of a log directory

The broker must be stopped, because this command locks the log directory. An index file is replaced atomically, and only
if its content changes. The .log files are not modified. A broker rebuilds missing indexes at startup; use this command
for indexes that exist but are corrupt.
Exit code: 0 if every segment was read to its end, 1 otherwise (a corrupt segment keeps its indexes), 4 if the directory
does not exist.";

/// Arguments of `milena log rebuild-index`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
#[group(skip)]
pub struct Arguments {
    /// A log directory or a partition directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Log bytes between two index entries (the topic's index.interval.bytes)
    #[arg(long, value_name = "BYTES", default_value_t = 4096)]
    index_interval_bytes: u64,
}

/// Rebuilds the indexes in the given directory.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let dir = std::path::absolute(&arguments.dir)?;
    dir.metadata().with_context(|| dir.display().to_string())?;
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let is_log_dir = |dir: &Path| dir.join("meta.properties").exists();
    let name = dir.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let (log_dir, partitions) = if is_log_dir(&dir) {
        let mut partitions = Vec::new();
        for entry in disk.list(&dir).with_context(|| dir.display().to_string())? {
            if entry.is_dir && PartitionDirName::parse(&entry.name).is_some() {
                partitions.push(dir.join(&entry.name));
            }
        }
        (Some(dir.as_path()), partitions)
    } else if dir.is_dir() && PartitionDirName::parse(name).is_some() {
        // A partition copied out of its log directory needs no lock.
        (dir.parent().filter(|parent| is_log_dir(parent)), vec![dir.clone()])
    } else {
        bail!("{}: not a log directory (no meta.properties) or a partition directory", dir.display());
    };
    let lock = log_dir.map(|log_dir| LogDirectory::open(Arc::clone(&disk), log_dir)).transpose()?;
    let total = partitions.iter().map(|dir| milena_log::log_bytes(&*disk, dir).unwrap_or(0)).sum();
    let mut reporter = Reporter { bar: bar(total), files: 0, changed: 0, unreadable: 0 };
    let rebuilt = partitions
        .iter()
        .try_for_each(|dir| milena_log::rebuild_indexes(&disk, dir, arguments.index_interval_bytes, &mut reporter));
    reporter.bar.finish_and_clear();
    let unlocked = lock.as_ref().map_or(Ok(()), LogDirectory::unlock);
    rebuilt.and(unlocked)?;
    let Reporter { files, changed, unreadable, .. } = reporter;
    let were = if changed == 1 { "was" } else { "were" };
    let damaged = counted(unreadable, "segment can't be read to its end", "segments can't be read to their end");
    writeln!(io::stdout(), "{changed} of {files} index files {were} replaced; {damaged}")?;
    Ok(if unreadable == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints progress and results during the rebuild.
struct Reporter {
    bar: indicatif::ProgressBar,
    files: u64,
    changed: u64,
    unreadable: u64,
}

impl Reporter {
    fn line(&self, text: std::fmt::Arguments<'_>) {
        self.bar.suspend(|| {
            let _ = writeln!(io::stdout(), "{text}");
        });
    }
}

impl RebuildReport for Reporter {
    fn rebuilt(&mut self, index: RebuiltIndex) {
        self.files += 1;
        if index.changed {
            self.changed += 1;
            let entries = counted(index.entries as u64, "entry", "entries");
            self.line(format_args!("replaced: {}, {entries}", index.path.display()));
        }
    }

    fn unreadable(&mut self, UnreadableSegment { path, position, reason }: UnreadableSegment) {
        self.unreadable += 1;
        self.line(format_args!("problem: {} at byte {position}: {reason}", path.display()));
    }

    fn progress(&mut self, bytes: u64) {
        self.bar.inc(bytes);
    }
}
