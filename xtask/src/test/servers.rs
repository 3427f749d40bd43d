//! The steps that test running servers: Milena, Apache Kafka, or both.

use std::time::Instant;

use anyhow::Result;
use milena_system_tests::cluster::Summary;
use milena_system_tests::compat;
use milena_testkit::differential::{cases, requests, runner};
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::{hostile, oracle};

use super::{Outcome, Settings};

/// The number of servers that share the recorded cases. It is fixed, so that a case has the same neighbours on any machine.
pub(super) const CASE_SHARDS: usize = 4;

pub(super) fn kafka() -> Result<Options> {
    Ok(Options::new(Kind::Kafka(oracle::ensure_jars()?)))
}

/// A shard of the recorded cases, counted from 1.
pub(super) fn cases(options: Options, shard: usize) -> Result<Outcome> {
    let cases = cases::all()?.into_iter().skip(shard - 1).step_by(CASE_SHARDS).collect();
    let mut server = options.start()?;
    let results = runner::run(&server, cases, &[], |_| {})?;
    println!("          {}: {}", server.kind().name(), runner::summary(&results));
    let failures: Vec<_> = results.iter().filter(|result| result.is_bad()).map(ToString::to_string).collect();
    let ran = results.iter().filter(|result| result.status != runner::Status::InCompat).count();
    Ok(keep_if_failed(&mut server, Outcome { passed: ran - failures.len(), failures, ..Outcome::default() }))
}

/// Keeps the server's directory for inspection if the outcome has a failure.
fn keep_if_failed(server: &mut Server, mut outcome: Outcome) -> Outcome {
    if !outcome.failures.is_empty() {
        server.keep();
        outcome.failures.push(format!("the server's directory is {}", server.dir().display()));
    }
    outcome
}

/// The table of requests against Kafka's recorded responses.
pub(super) fn requests(settings: &Settings) -> Result<Outcome> {
    let compared = requests::replay(&settings.milena().start()?, &[])?;
    let failures = compared.iter().filter(|c| c.is_bad()).map(ToString::to_string).collect::<Vec<_>>();
    Ok(Outcome { passed: compared.len() - failures.len(), failures, ..Outcome::default() })
}

/// Malicious clients.
pub(super) fn hostile(settings: &Settings) -> Result<Outcome> {
    // Connections arrive fast enough to overflow a backlog of 50.
    let options = settings.milena().set("socket.listen.backlog.size", "4096");
    let options = hostile::LIMITS.into_iter().fold(options, |options, (key, value)| options.set(key, value));
    let mut server = options.start()?;
    let mut outcome = Outcome::default();
    for (name, check) in hostile::CHECKS {
        let started = Instant::now();
        let result = check(&server);
        println!("          {name}: {:.1} s", started.elapsed().as_secs_f64());
        match result {
            Ok(()) => outcome.passed += 1,
            Err(error) => outcome.failures.push(format!("{name}: {error:#}")),
        }
    }
    if server.log().contains("panicked") {
        outcome.failures.push(format!("the server panicked: {}", server.log_tail(5)));
    }
    Ok(keep_if_failed(&mut server, outcome))
}

/// Real clients and applications.
pub(super) fn compat(settings: &Settings) -> Result<Outcome> {
    let summary = compat::run_level(&settings.milena(), settings.level)?;
    let skipped = summary.missing.into_iter().map(|client| format!("{}: {}", client.name, client.reason)).collect();
    Ok(Outcome { passed: summary.phases, skipped, ..Outcome::default() })
}

impl From<Summary> for Outcome {
    fn from(Summary { passed, repeats, failures }: Summary) -> Self {
        Self { passed, repeats, failures, ..Self::default() }
    }
}
