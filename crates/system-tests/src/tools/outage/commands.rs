//! Runs every command that connects to a cluster while a broker is down.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::server::Options;
use milena_testkit::server::process::Process;
use milena_testkit::wait::poll;
use milena_testkit::{parallel, system};
use regex_lite::Regex;
use rustix::process::Signal;
use tempfile::NamedTempFile;

use super::{Fixture, INTERNAL_TOPICS, RUNS};
use crate::tools::aliases;
use crate::tools::running::TERMINATED;

const CASES: &str = include_str!("../../../data/outage_commands.txt");

/// The commands without a case. The console has its own test of outages, a restore needs another cluster's backup, and the
/// others connect to no broker.
const EXEMPT: &str = "console,cluster restore,start,log,storage,certificate,profile,install-aliases,completion,man,kafka-dump-log,\
    kafka-metadata-shell,kafka-server-start,kafka-server-stop,kafka-storage";

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut fixture = Fixture::start(options)?;
    check_coverage(&fixture.binary)?;

    // These start while the silent broker is still listed, and must end as they do once it is fenced.
    fixture.cluster.node_mut(1).pause()?;
    let reads = section("[reads]");
    let mut results = parallel::map(reads.len(), reads.iter(), |case| check(&fixture, case).context("not yet fenced"));

    fixture.kill_first_broker()?;
    for case in [reads, section("[fenced]")].concat() {
        results.push(check(&fixture, case));
        fixture.settle()?;
    }

    INTERNAL_TOPICS.iter().try_for_each(|topic| fixture.cluster.reassign(topic, 0, Some(&[3])))?;
    fixture.settle()?;
    fixture.cluster.node_mut(3).stop()?;
    fixture.cluster.wait_for_brokers()?;
    results.extend(section("[without coordinators]").iter().map(|case| check(&fixture, case)));
    crate::expect_all(results)
}

fn section(heading: &str) -> Vec<&'static str> {
    let lines = CASES.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with('['));
    let cases: Vec<_> = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    assert!(!cases.is_empty(), "{heading} has no case");
    cases
}

fn check(fixture: &Fixture, case: &str) -> Result<()> {
    let (code, rest) = case.split_once(' ').context("a case has a command")?;
    let code: i32 = code.parse()?;
    let (line, pattern) = rest.split_once(" => ").unwrap_or((rest, ""));
    let pattern = Regex::new(pattern)?;
    let file = NamedTempFile::new()?;
    let append = || File::options().append(true).open(&file);
    let output = || anyhow::Ok(Vec::from_iter(fs::read_to_string(&file)?.split_whitespace()).join(" "));
    let mut process = Process::spawn(fixture.command(line)?.stdout(append()?).stderr(append()?))?;
    if code == TERMINATED {
        poll(case, output, |text| pattern.is_match(text))?;
        process.signal(Signal::TERM)?;
    }
    let actual = process.wait().context(case.to_owned())?.code();
    let text = output()?;
    ensure!(actual == Some(code) && pattern.is_match(&text), "{case}\n  exit code {actual:?}: {text}");
    Ok(())
}

/// Fails if a command or a tool has no case.
fn check_coverage(binary: &Path) -> Result<()> {
    let is_exempt = |name: &str| EXEMPT.split(',').any(|exempt| exempt == name);
    let mut names = Vec::new();
    for command in subcommands(binary, &[])?.into_iter().filter(|name| !is_exempt(name)) {
        names.extend(subcommands(binary, &[&command])?.iter().map(|name| format!("{command} {name}")));
        names.push(command);
    }
    let links = tempfile::tempdir()?;
    system::run(Command::new(binary).arg("install-aliases").arg(links.path()))?;
    for link in fs::read_dir(&links)? {
        names.push(link?.file_name().to_string_lossy().trim_end_matches(".sh").to_owned());
    }
    ensure!(["topic list", "kafka-topics"].iter().all(|known| names.iter().any(|it| it == known)), "found {names:?}");
    let mut covered =
        aliases::parse(RUNS.lines()).iter().map(|run| aliases::alias(run.tool)).collect::<Result<Vec<_>>>()?;
    covered.extend(CASES.lines().filter_map(|line| Some(line.split_once(' ')?.1)));
    names.retain(|name| !is_exempt(name) && !covered.iter().any(|line| line.starts_with(name)));
    ensure!(names.is_empty(), "data/outage_commands.txt has no case for {names:?}");
    Ok(())
}

fn subcommands(binary: &Path, command: &[&str]) -> Result<Vec<String>> {
    let help = system::output(Command::new(binary).args(command).arg("-h"))?;
    let lines = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let names = lines.map_while(|line| line.split_whitespace().next());
    Ok(names.filter(|name| *name != "help").map(str::to_owned).collect())
}
