//! The steps of `cargo xtask test`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, bail};
use milena_testkit::differential::cases as recorded_cases;
use milena_testkit::differential::requests;
use milena_testkit::differential::runner::{self, Verdict};
use milena_testkit::server::{Kind, Options};
use milena_testkit::{cache, hostile as harm, oracle as kafka};

use super::Outcome;
use crate::cargo::cargo;
use crate::{bench, compat as clients, files as on_disk, tools};

/// A cargo command that passes or fails as a whole.
fn whole(args: &[&str]) -> Result<Outcome> {
    let output = cargo(args).output()?;
    if output.status.success() {
        return Ok(Outcome::passed(1));
    }
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok(Outcome { failures: vec![tail(&text, 60)], ..Outcome::default() })
}

fn tail(text: &str, lines: usize) -> String {
    let all: Vec<_> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

pub(super) fn fmt() -> Result<Outcome> {
    whole(&["fmt", "--all", "--check"])
}

pub(super) fn clippy() -> Result<Outcome> {
    whole(&["clippy", "--quiet", "--workspace", "--all-targets", "--", "-D", "warnings"])
}

/// The build that the later steps test. All steps select the whole workspace, because fewer packages would change the
/// dependencies' features and cause a rebuild.
pub(super) fn build() -> Result<Outcome> {
    whole(&["test", "--quiet", "--workspace", "--no-run"])
}

/// Unit and model tests, golden vectors and transcripts, bounded fuzzing, the tidy test: all that needs nothing but Rust and a C compiler.
pub(super) fn tests() -> Result<Outcome> {
    let mut outcome = counted(&mut cargo(&["test", "--workspace", "--no-fail-fast"]))?;
    outcome.skipped.extend(no_full_disks());
    Ok(outcome)
}

/// The reason why the full-disk tests cannot run on this machine, if any.
fn no_full_disks() -> Option<String> {
    let mounted = tools::run(Command::new("unshare").args(["-Urm", "mount", "-t", "tmpfs", "tmpfs", "/tmp"]));
    mounted.err().map(|why| format!("full disks: {why:#}"))
}

/// Runs a test command and counts its passed and failed tests.
fn counted(command: &mut Command) -> Result<Outcome> {
    let output = command.env("RUST_BACKTRACE", "0").output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let mut outcome = Outcome::default();
    for line in text.lines() {
        if let Some(result) = line.strip_prefix("test result: ") {
            let count =
                result.split(". ").nth(1).and_then(|r| r.split(' ').next()).and_then(|n| n.parse::<usize>().ok());
            outcome.passed += count.unwrap_or(0);
        }
        if line.starts_with("test ") && line.ends_with("... FAILED") {
            outcome.failures.push(line.to_owned());
        }
    }
    if !output.status.success() {
        let said = text.split("\n---- ").skip(1).filter_map(|part| part.split("\nfailures:").next());
        let panics: Vec<_> = said.map(|said| tail(said, 20)).collect();
        let errors = String::from_utf8_lossy(&output.stderr);
        outcome.failures.push(format!("{}\n{}", panics.join("\n"), tail(&errors, 30)));
    } else if outcome.passed == 0 {
        outcome.failures.push("there is no such test".to_owned());
    }
    Ok(outcome)
}

fn milena(binary: &Path) -> Result<Options> {
    if !binary.exists() {
        bail!("{} was not built", binary.display());
    }
    Ok(Options::new(Kind::Milena(binary.to_owned())))
}

/// The directory of Kafka's jars, or the reason why they are unavailable.
fn apache_kafka() -> Result<PathBuf, String> {
    let got = tools::need("java", "openjdk-17-jdk-headless")
        .and_then(|()| tools::need("mvn", "maven"))
        .and_then(|()| kafka::ensure_jars());
    got.map_err(|error| format!("Apache Kafka cannot be had: {error:#}"))
}

fn skipped(why: String) -> Outcome {
    Outcome { skipped: vec![why], ..Outcome::default() }
}

/// The recorded cases against Milena.
pub(super) fn cases(binary: &Path) -> Result<Outcome> {
    recorded(milena(binary)?)
}

/// The recorded cases against Apache Kafka, which checks that they still reproduce the recordings.
pub(super) fn oracle() -> Result<Outcome> {
    match apache_kafka() {
        Ok(libs) => recorded(Options::new(Kind::Kafka(libs))),
        Err(why) => Ok(skipped(why)),
    }
}

fn recorded(options: Options) -> Result<Outcome> {
    let mut server = options.start()?;
    let all = runner::run(&server, recorded_cases::all()?, &[], |_| {})?;
    let mut outcome = Outcome::default();
    for judged in &all {
        match &judged.verdict {
            Verdict::Agrees | Verdict::Known(_) => outcome.passed += 1,
            Verdict::NotRun(_) => {}
            _ => outcome.failures.push(judged.to_string()),
        }
    }
    if !outcome.failures.is_empty() {
        server.keep();
        outcome.failures.push(format!("the server's folder is {}", server.dir().display()));
    }
    println!("          {}: {}", server.kind().name(), runner::summary(&all));
    Ok(outcome)
}

/// The table of requests against both servers.
pub(super) fn requests(binary: &Path) -> Result<Outcome> {
    let libs = match apache_kafka() {
        Ok(libs) => libs,
        Err(why) => return Ok(skipped(why)),
    };
    let theirs = Options::new(Kind::Kafka(libs)).start()?;
    let ours = milena(binary)?.start()?;
    let compared = requests::compare(&theirs, &ours, &[])?;
    let failures = compared.iter().filter(|c| c.is_bad()).map(ToString::to_string).collect::<Vec<_>>();
    Ok(Outcome { passed: compared.len() - failures.len(), failures, skipped: Vec::new() })
}

/// Replays the broker's transcripts against Apache Kafka byte for byte, and has Kafka read batches that Milena
/// compressed.
pub(super) fn answers() -> Result<Outcome> {
    let libs = match apache_kafka() {
        Ok(libs) => libs,
        Err(why) => return Ok(skipped(why)),
    };
    let mut all = Outcome::default();
    for (file, test) in [
        ("suite", "transcripts::apache_kafka_has_the_same_transcripts"),
        ("interop", "kafka_reads_our_batches_in_every_codec_and_level"),
    ] {
        let mut command = cargo(&["test", "--workspace", "--test", file, "--", "--exact", test, "--ignored"]);
        let outcome = counted(command.env("MILENA_KAFKA_LIBS", &libs))?;
        all.passed += outcome.passed;
        all.failures.extend(outcome.failures);
    }
    Ok(all)
}

/// Runs the client's tests against Apache Kafka. The `tests` step runs them against Milena.
pub(super) fn client() -> Result<Outcome> {
    let libs = match apache_kafka() {
        Ok(libs) => libs,
        Err(why) => return Ok(skipped(why)),
    };
    let server = Options::new(Kind::Kafka(libs)).start()?;
    let mut command = cargo(&["test", "--workspace", "--test", "client", "--no-fail-fast"]);
    counted(command.env("MILENA_TEST_BOOTSTRAP", server.addr().to_string()))
}

/// Malicious clients.
pub(super) fn hostile(binary: &Path) -> Result<Outcome> {
    // Connections arrive fast enough to overflow a backlog of 50.
    let options = milena(binary)?.set("socket.listen.backlog.size", "4096");
    let mut server = harm::LIMITS.into_iter().fold(options, |options, (key, value)| options.set(key, value)).start()?;
    let mut outcome = Outcome::default();
    for (name, check) in harm::CHECKS {
        let started = Instant::now();
        let checked = check(&server);
        println!("          {name}: {:.1} s", started.elapsed().as_secs_f64());
        match checked {
            Ok(()) => outcome.passed += 1,
            Err(error) => outcome.failures.push(format!("{name}: {error:#}")),
        }
    }
    if server.log().contains("panicked") {
        outcome.failures.push(format!("a panic: {}", server.log_tail(5)));
    }
    if !outcome.failures.is_empty() {
        server.keep();
        outcome.failures.push(format!("the server's folder is {}", server.dir().display()));
    }
    Ok(outcome)
}

/// Real clients and applications.
pub(super) fn compat(binary: &Path) -> Result<Outcome> {
    let done = clients::all(&milena(binary)?)?;
    let skipped = done.missing.into_iter().map(|m| format!("{}: {}", m.name, m.why)).collect();
    Ok(Outcome { passed: done.phases, failures: Vec::new(), skipped })
}

/// Apache Kafka's tools and broker on the files that Milena left, and Milena's on Kafka's.
pub(super) fn files(binary: &Path) -> Result<Outcome> {
    let libs = match apache_kafka() {
        Ok(libs) => libs,
        Err(why) => return Ok(skipped(why)),
    };
    let untraced = tools::need("strace", "strace").err();
    let only = untraced.is_some().then_some("left,dump,hops,compacted,tools,faces,damaged,broken,many");
    let checked = on_disk::check(milena(binary)?, &libs, only)?;
    let skipped = untraced.map(|why| format!("failing disks: {why:#}")).into_iter().chain(no_full_disks()).collect();
    Ok(Outcome { passed: checked, failures: Vec::new(), skipped })
}

/// What a request costs in system calls.
pub(super) fn syscalls(binary: &Path) -> Result<Outcome> {
    match tools::need("strace", "strace") {
        Ok(()) => super::syscalls::check(milena(binary)?),
        Err(why) => Ok(skipped(format!("{why:#}"))),
    }
}

/// Runs each fuzz target for ten seconds per round.
pub(super) fn fuzz() -> Result<Outcome> {
    let fuzzer = |args: &[&str]| {
        let mut command = Command::new("cargo");
        command.args(["+nightly", "fuzz"]).args(args).current_dir(cache::repository());
        command
    };
    let listed = match fuzzer(&["list"]).output() {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).into_owned(),
        _ => return Ok(skipped("cargo-fuzz and a nightly toolchain are not there".to_owned())),
    };
    let time = format!("-max_total_time={}", 10 * milena_testkit::rounds());
    let mut outcome = Outcome::default();
    for target in listed.lines() {
        let output = fuzzer(&["run", target, "--", &time, "-rss_limit_mb=1024"]).output()?;
        if output.status.success() {
            outcome.passed += 1;
        } else {
            outcome.failures.push(format!("{target}\n{}", tail(&String::from_utf8_lossy(&output.stderr), 40)));
        }
    }
    Ok(outcome)
}

/// Instructions per request, in the release build.
pub(super) fn instructions() -> Result<Outcome> {
    match tools::need("valgrind", "valgrind") {
        Ok(()) => {
            let optimised = bench::build(&cache::repository(), "milena")?;
            super::instructions::check(Options::new(Kind::Milena(optimised)))
        }
        Err(why) => Ok(skipped(format!("{why:#}"))),
    }
}
