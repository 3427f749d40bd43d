//! `milena log dump`: kafka-dump-log with the same flags and output. This module dispatches on the file suffix to a
//! submodule.

mod batches;
mod decoders;
mod index;
mod legacy;
mod producer_state;
mod records;
mod remote;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use milena_cli::output::{RecordOutput, warn};

use crate::journal::{self, awaits_replay};

const EXAMPLES: &str = "\
Examples:
  milena log dump data/orders-0/00000000000000000000.log                        the batches
  milena log dump --print-data-log data/orders-0/00000000000000000000.log       the batches and their records
  milena log dump --offsets-decoder data/__consumer_offsets-7/*.log             committed group offsets
  milena log dump --cluster-metadata-decoder data/__cluster_metadata-0/*.checkpoint
  milena log dump --verify-index-only --files 0.index,0.timeindex               only the inconsistencies

Inconsistent indexes and offsets are reported on standard error. The exit code is 1 only if a file cannot be read to its
end, and 4 if it does not exist.
`milena log verify` checks whole directories.";

/// Arguments of `milena log dump`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Arguments {
    /// Files to print: .log, .index, .timeindex, .txnindex, .snapshot, .checkpoint, .cut
    #[arg(value_name = "FILE", required_unless_present = "files")]
    paths: Vec<String>,
    /// Comma-separated files to print
    #[arg(long, value_name = "FILE,FILE")]
    files: Option<String>,
    /// Prints record keys and values; implied by any decoder
    #[arg(long)]
    print_data_log: bool,
    /// Reads the records, not only the batches; implied by --print-data-log
    #[arg(long)]
    deep_iteration: bool,
    /// Compares indexes with their log, without printing their entries
    #[arg(long)]
    verify_index_only: bool,
    /// Runs only the index sanity check that a broker runs at startup
    #[arg(long)]
    index_sanity_check: bool,
    /// Size of the largest batch that an index entry may point to, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 5 << 20)]
    max_message_size: i32,
    /// Maximum number of bytes to read from each log file
    #[arg(long, value_name = "BYTES", default_value_t = i32::MAX)]
    max_bytes: i32,
    /// Omits each record's offset, timestamp and sizes, and the content of control records
    #[arg(long)]
    skip_record_metadata: bool,
    #[command(flatten)]
    decoder: decoders::Arguments,
}

impl Arguments {
    fn prints_data(&self) -> bool {
        self.print_data_log || self.decoder.is_set()
    }

    /// Drops trailing empty names, like Java's `String.split`.
    fn all_files(&self) -> Vec<&str> {
        let mut files: Vec<&str> = self.files.as_deref().map_or(Vec::new(), |list| list.split(',').collect());
        while files.last() == Some(&"") {
            files.pop();
        }
        files.extend(self.paths.iter().map(String::as_str));
        files
    }
}

/// Prints the files, then the inconsistencies found in them.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let segments = arguments.all_files().into_iter().filter(|file| file.ends_with(".log"));
    let log_dirs = segments.filter_map(|file| Some(std::path::absolute(file).ok()?.parent()?.parent()?.to_owned()));
    for message in BTreeSet::from_iter(log_dirs).iter().filter_map(|dir| awaits_replay(dir)) {
        warn(&format!("{message}. {}", journal::ADVICE));
    }

    let mut out = BufWriter::with_capacity(64 << 10, RecordOutput);
    let mut findings = Findings::default();
    let dumped = arguments.all_files().into_iter().try_for_each(|file| dump(file, arguments, &mut out, &mut findings));
    let flushed = out.flush().map_err(anyhow::Error::from);
    match dumped.and(flushed) {
        // The reader closed the pipe.
        Err(error) if error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe) => {
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => Err(error),
        Ok(()) => {
            findings.write(&mut io::stderr().lock())?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn dump(name: &str, arguments: &Arguments, out: &mut dyn Write, findings: &mut Findings) -> Result<()> {
    writeln!(out, "Dumping {name}")?;
    let path = Path::new(name);
    let file_name = original_name(path);
    let Some(dot) = file_name.rfind('.') else {
        bail!("{name}: cannot determine the file type, because the name has no suffix")
    };
    match &file_name[dot..] {
        ".log" | ".checkpoint" => {
            let parser = arguments.decoder.parser()?;
            let options = records::Options {
                deep: arguments.deep_iteration || arguments.prints_data(),
                contents: arguments.prints_data(),
                metadata: !arguments.skip_record_metadata,
                max_bytes: arguments.max_bytes,
            };
            records::dump(path, &options, &parser, out, findings)?;
        }
        ".index" | ".timeindex" => {
            let options = index::Options {
                sanity_only: arguments.index_sanity_check,
                quiet: arguments.verify_index_only,
                max_message_size: arguments.max_message_size,
            };
            match &file_name[dot..] {
                ".index" => index::offsets(path, &options, out, findings)?,
                _ => index::times(path, &options, out, findings)?,
            }
        }
        ".snapshot" => producer_state::producers(path, out)?,
        ".txnindex" => producer_state::transactions(path, out)?,
        _ => writeln!(io::stderr(), "Ignoring unknown file {name}")?,
    }
    Ok(())
}

/// A file's name without the `.<n>.cut` or `.rollback-<n>.cut` that recovery appends to a segment or snapshot.
fn original_name(path: &Path) -> &str {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let parts = name.strip_suffix(".cut").and_then(|rest| rest.rsplit_once('.'));
    parts
        .filter(|(_, number)| number.trim_start_matches("rollback-").parse::<u64>().is_ok())
        .map_or(name, |(original, _)| original)
}

/// The offset that a file's name begins with.
fn base_offset(path: &Path) -> Result<i64> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let digits = name.split('.').next().unwrap_or_default();
    digits.parse().with_context(|| format!("{}: the name does not begin with an offset", path.display()))
}

/// Inconsistencies by file, in the order in which the files were read.
#[derive(Default)]
struct Findings {
    mismatches: Vec<(PathBuf, BTreeMap<i64, i64>)>,
    timestamps: Vec<(PathBuf, Vec<(i64, i64)>)>,
    unordered: Vec<(PathBuf, Vec<(i64, i64)>)>,
    missing: Vec<(PathBuf, Vec<(i64, i64)>)>,
    gaps: Vec<(PathBuf, BTreeMap<i64, i64>)>,
}

/// The entry for `path`, which is appended if it is missing.
fn entry_for<'l, T: Default>(list: &'l mut Vec<(PathBuf, T)>, path: &Path) -> &'l mut T {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let at = list.iter().position(|(known, _)| *known == path).unwrap_or_else(|| {
        list.push((path, T::default()));
        list.len() - 1
    });
    &mut list[at].1
}

impl Findings {
    fn write(&self, err: &mut dyn Write) -> io::Result<()> {
        for (path, pairs) in &self.mismatches {
            writeln!(err, "Mismatches in :{}", path.display())?;
            for (index, log) in pairs.iter().rev() {
                writeln!(err, "  Index offset: {index}, log offset: {log}")?;
            }
        }
        for (path, pairs) in &self.timestamps {
            writeln!(err, "Found timestamp mismatch in :{}", path.display())?;
            for (index, log) in pairs {
                writeln!(err, "  Index timestamp: {index}, log timestamp: {log}")?;
            }
        }
        for (path, pairs) in &self.unordered {
            writeln!(err, "Found out of order timestamp in :{}", path.display())?;
            for (index, before) in pairs {
                writeln!(err, "  Index timestamp: {index}, Previously indexed timestamp: {before}")?;
            }
        }
        for (path, pairs) in &self.missing {
            writeln!(err, "The following indexed offsets are not found in :{}", path.display())?;
            for (index, log) in pairs {
                writeln!(err, "Indexed offset: {index}, found log offset: {log}")?;
            }
        }
        for (path, pairs) in &self.gaps {
            writeln!(err, "Non-consecutive offsets in {}", path.display())?;
            for (before, after) in pairs {
                writeln!(err, "  {before} is followed by {after}")?;
            }
        }
        Ok(())
    }
}
