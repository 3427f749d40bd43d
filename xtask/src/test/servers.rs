//! The steps that test running servers: Milena, Apache Kafka, or both.

use std::time::Instant;

use anyhow::Result;
use milena_system_tests::cluster::{self, Programs, Summary};
use milena_system_tests::{compat, parts, tiered};
use milena_testkit::differential::cases::{self, Case};
use milena_testkit::differential::{requests, runner};
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::{hostile, objects, oracle, system};

use super::rust::{cargo_test, count_tests, full_disks_unavailable};
use super::{Level, Outcome, Settings};

/// A quick run replays one in this many recorded cases of each area against Apache Kafka.
const QUICK_CASE_STRIDE: usize = 12;
/// The APIs whose transcripts a quick run replays against Apache Kafka. Each needs a new Kafka broker.
const QUICK_TRANSCRIPTS: &str = "Produce,Fetch";
/// The modules of the client's tests that a quick run sends to Apache Kafka.
const QUICK_CLIENT_TESTS: [&str; 2] = ["cluster::", "consumer::"];

fn kafka() -> Result<Options> {
    Ok(Options::new(Kind::Kafka(oracle::ensure_jars()?)))
}

/// The recorded cases against Milena.
pub(super) fn cases(settings: &Settings) -> Result<Outcome> {
    replay(settings.milena()?, cases::all()?)
}

/// The recorded cases against Apache Kafka, which checks that they still reproduce the recordings.
pub(super) fn oracle(settings: &Settings) -> Result<Outcome> {
    let mut all = cases::all()?;
    if settings.level == Level::Quick {
        let areas = all.chunk_by(|a, b| a.area() == b.area());
        all = areas.flat_map(|area| area.iter().step_by(QUICK_CASE_STRIDE)).cloned().collect();
    }
    replay(kafka()?, all)
}

fn replay(options: Options, cases: Vec<Case>) -> Result<Outcome> {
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

/// The table of requests against both servers.
pub(super) fn requests(settings: &Settings) -> Result<Outcome> {
    let compared = requests::compare(&kafka()?.start()?, &settings.milena()?.start()?, &[])?;
    let failures = compared.iter().filter(|c| c.is_bad()).map(ToString::to_string).collect::<Vec<_>>();
    Ok(Outcome { passed: compared.len() - failures.len(), failures, ..Outcome::default() })
}

/// Replays the broker's transcripts against Apache Kafka byte for byte, and has Kafka read batches that Milena
/// compressed.
pub(super) fn transcripts(settings: &Settings) -> Result<Outcome> {
    let libs = oracle::ensure_jars()?;
    let mut command = cargo_test(&["--tests", "--no-fail-fast", "--", "--ignored"]);
    if settings.level == Level::Quick {
        command.env("MILENA_APIS", QUICK_TRANSCRIPTS);
    }
    let mut tests = vec![
        "apache_kafka_has_the_same_transcripts",
        "apache_kafka_has_the_same_permission_matrix",
        "apache_kafka_has_the_same_telemetry_protocol",
        "kafka_reads_our_batches_in_every_codec_and_level",
    ];
    tests.extend((settings.level != Level::Quick).then_some("a_state_file_is_applied_to_apache_kafka"));
    tests.extend((settings.level != Level::Quick).then_some("the_commands_manage_kafkas_share_and_streams_groups"));
    tests.extend((settings.level != Level::Quick).then_some("the_audit_log_is_the_same_under_kafkas_controller"));
    if settings.level != Level::Quick {
        tests.extend(["apache_kafka_has_the_same_metadata_shell", "apache_kafka_has_the_same_server_arguments"]);
    }
    count_tests(command.env("MILENA_KAFKA_LIBS", &libs), &tests)
}

/// Runs the client's tests against Apache Kafka. The `tests` step runs them against Milena.
pub(super) fn client(settings: &Settings) -> Result<Outcome> {
    let server = kafka()?.start()?;
    let filters: &[&str] = if settings.level == Level::Quick { &QUICK_CLIENT_TESTS } else { &[] };
    let mut command = cargo_test(&["--test", "client", "--no-fail-fast", "--"]);
    count_tests(command.env("MILENA_TEST_BOOTSTRAP", server.addr().to_string()), filters)
}

/// Malicious clients.
pub(super) fn hostile(settings: &Settings) -> Result<Outcome> {
    // Connections arrive fast enough to overflow a backlog of 50.
    let options = settings.milena()?.set("socket.listen.backlog.size", "4096");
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
    let summary = compat::run_level(&settings.milena()?, settings.level)?;
    let skipped = summary.missing.into_iter().map(|client| format!("{}: {}", client.name, client.reason)).collect();
    Ok(Outcome { passed: summary.phases, skipped, ..Outcome::default() })
}

/// Scenarios on clusters of Milena and Kafka nodes, one cluster at a time.
pub(super) fn cluster(settings: &Settings) -> Result<Outcome> {
    settings.milena()?;
    Ok(cluster::run_level(&settings.binary, &programs()?, settings.level)?.into())
}

/// Builds the clients that put load on a cluster.
pub(super) fn programs() -> Result<Programs> {
    let programs = Programs::install(oracle::ensure_jars()?)?;
    programs.build()?;
    Ok(programs)
}

impl From<Summary> for Outcome {
    fn from(Summary { passed, repeats, failures, skipped }: Summary) -> Self {
        Self { passed, repeats, failures, skipped }
    }
}

/// Apache Kafka's tools and broker on the files that Milena wrote, and Milena's on Kafka's.
pub(super) fn files(settings: &Settings) -> Result<Outcome> {
    let libs = oracle::ensure_jars()?;
    let mut parts: Vec<_> = parts::PARTS.iter().filter(|part| part.level <= settings.level).collect();
    let mut skipped = Vec::from_iter(full_disks_unavailable());
    if let Err(error) = system::need("strace") {
        skipped.extend(parts.extract_if(.., |part| part.needs_strace).map(|part| format!("{}: {error:#}", part.name)));
    }
    Ok(Outcome { passed: parts::check(&settings.milena()?, &libs, &parts)?, skipped, ..Outcome::default() })
}

/// Tiered storage beside Apache Kafka, and on object servers.
pub(super) fn tiered(settings: &Settings) -> Result<Outcome> {
    install_object_servers(settings.level)?;
    let parts: Vec<_> = tiered::PARTS.iter().filter(|part| part.level <= settings.level).collect();
    Ok(Outcome::passed(parts::check(&settings.milena()?, &oracle::ensure_jars()?, &parts)?))
}

/// The schema registry's Avro texts and verdicts against Apache Avro's Java library.
pub(super) fn avro(_: &Settings) -> Result<Outcome> {
    oracle::ensure_avro_jars()?;
    count_tests(&mut cargo_test(&["--test", "suite", "--", "--ignored"]), &["apache_avro_has_the_same"])
}

/// The tests of the object store's client that need a server.
pub(super) fn object_stores(settings: &Settings) -> Result<Outcome> {
    install_object_servers(settings.level)?;
    let filters: &[&str] = if settings.level == Level::Quick { &["on_minio"] } else { &["on_minio", "on_azurite"] };
    count_tests(&mut cargo_test(&["--tests", "--no-fail-fast", "--", "--ignored"]), filters)
}

fn install_object_servers(level: Level) -> Result<()> {
    if level > Level::Quick {
        objects::ensure_azurite()?;
    }
    objects::ensure_minio().map(drop)
}
