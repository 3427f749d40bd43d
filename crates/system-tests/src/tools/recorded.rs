//! Compares Milena's `kafka-*` tools with the recorded output of Kafka's own. Both run against a Milena server.

use std::path::Path;

use anyhow::Result;
use milena_testkit::oracle;
use milena_testkit::recording::{Entry, Recording};
use milena_testkit::server::{Options, Server};

use super::java::{ToolOutput, Tools};
use super::{MAX_RETRIES, Run, aliases, groups, hanging};
use crate::storage::binary;

/// A table of runs, with its fixtures and its recording.
pub(crate) struct Table {
    runs: &'static str,
    configure: fn(Options) -> Options,
    prepare: fn(&Server) -> Result<()>,
    recording: Recording,
}

pub(crate) const ALIASES: Table = Table {
    runs: aliases::RUNS,
    configure: |options| options,
    prepare: hanging::leave,
    recording: Recording {
        path: "crates/system-tests/data/recorded/aliases.txt",
        command: "cargo xtask test --only files/aliases-recording",
    },
};

pub(crate) const GROUP_TOOLS: Table = Table {
    runs: aliases::GROUP_RUNS,
    configure: groups::configure,
    prepare: groups::prepare,
    recording: Recording {
        path: "crates/system-tests/data/recorded/group_tools.txt",
        command: "cargo xtask test --only files/group-tools-recording",
    },
};

/// Replays [`GROUP_TOOLS`], and checks the deliberate differences of these tools.
pub(crate) fn group_tools(options: &Options) -> Result<usize> {
    groups::check_resets_keep_data(options, binary(options)?)?;
    GROUP_TOOLS.replay(options)
}

impl Table {
    /// Compares Milena's tools with the recording. Returns the number of runs.
    pub(crate) fn replay(&self, options: &Options) -> Result<usize> {
        let binary = binary(options)?;
        self.recording.compare(&self.run(options, |run, server, dir| aliases::run_alias(run, binary, server, dir))?)
    }

    /// Checks the recording against Kafka's tools. Returns the number of runs.
    pub(crate) fn check_recording(&self, options: &Options) -> Result<usize> {
        // Only a Milena server is recorded.
        binary(options)?;
        let mut tools = Tools::start(&oracle::jars()?)?;
        self.recording.check(&self.run(options, |run, server, dir| run.run_on(&mut tools, server, dir))?)
    }

    fn run(
        &self,
        options: &Options,
        mut tool: impl FnMut(&Run, &Server, &Path) -> Result<ToolOutput>,
    ) -> Result<Vec<Entry>> {
        let runs = aliases::parse(self.runs.lines());
        let ids = runs.iter().map(Run::to_string);
        let recorded =
            if milena_testkit::generated::is_regenerating() { Vec::new() } else { self.recording.outcomes(ids)? };
        let dir = aliases::input_files()?;
        // The recording has the default log levels.
        let server = (self.configure)(options.clone().under(&["/usr/bin/env", "-u", "MILENA_LOG"])).start()?;
        (self.prepare)(&server)?;
        let mut entries = Vec::new();
        for (index, run) in runs.iter().enumerate() {
            let mut attempt = |run: &Run| Ok(aliases::outcome(run.flag, &tool(run, &server, dir.path())?));
            let outcome = match recorded.get(index) {
                Some(recorded) if run.is_timed() => consume(run, recorded, attempt)?,
                _ => attempt(run)?,
            };
            entries.push((run.to_string(), outcome));
        }
        Ok(entries)
    }
}

/// Repeats a timed run while it may have ended before its records arrived. The first attempt has a short timeout, unless
/// the run must show that no record arrives.
fn consume(run: &Run, recorded: &str, mut attempt: impl FnMut(&Run) -> Result<String>) -> Result<String> {
    let short = Run { args: run.args.replace("--timeout-ms 3000 ", "--timeout-ms 300 "), ..*run };
    let mut outcome = attempt(if recorded.contains("a total of 0 messages") { run } else { &short })?;
    let is_unexpected = |line: &str| line.starts_with('>') && !recorded.lines().any(|known| known == line);
    for _ in 0..MAX_RETRIES {
        if outcome == recorded || outcome.lines().any(is_unexpected) {
            break;
        }
        outcome = attempt(run)?;
    }
    Ok(outcome)
}
