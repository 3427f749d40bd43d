//! The jobs that run the crates' test binaries: each as a whole, and the ignored tests that need other programs.

use std::process::Command;

use anyhow::Result;
use milena_testkit::system::{self, JDK};
use milena_testkit::{objects, oracle};

use super::Level::{self, Full, Quick};
use super::changes::EVERYTHING;
use super::job::{Job, Lane};
use super::libtest::count_tests;
use super::steps::BUILD;
use super::workspace::{Target, Workspace};
use super::{Outcome, Settings, servers};
use crate::cargo::LOWEST_PRIORITY;

/// The crates whose tests take longest.
const FIRST: [&str; 3] = ["sim", "milena", "node"];
/// The files that a test binary reads outside its crate and that crate's dependencies, other than the docs.
const OTHER_INPUTS: [(&str, &[&str]); 6] = [
    ("config/suite", &["crates"]),
    ("milena/commands", &["docker", "deploy/debian", "deploy/kubernetes.yaml", "crates/schema/tests/suite/mock.rs"]),
    ("pattern/lib", &["crates/security/src/seeded.rs"]),
    ("schema/suite", &["compat/avro"]),
    ("xtask/tidy", &[EVERYTHING, "layers.toml", "tidy.toml"]),
    ("xtask/xtask", &["crates"]),
];

const DOCS: [&str; 5] = ["docs", "README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md"];
/// The tests that read the docs. They also run with their binaries.
const DOCS_TESTS: [&str; 9] = [
    "a_state_file_is_applied_exported_and_pruned",
    "every_known_difference_is_documented",
    "exported_schemas_are_reproduced_and_pruned",
    "the_cli_page_lists_every_tool",
    "the_cli_page_shows_the_real_console_output",
    "the_committed_page_is_current",
    "the_compatibility_page_lists_the_apis",
    "the_docs_give_the_reason_for_each_difference",
    "the_readmes_config_can_be_formatted",
];

/// The test modules that the default run repeats with the system calls that macOS uses.
const PORTABLE_TESTS: [&str; 5] = ["conformance::", "bytes::", "flush::", "restart::", "transcripts::"];

/// Leaves out the two longest simulations. With `--full`, the step `simulation` has their seeds and thousands more.
const WITHOUT_LONG_SIMULATIONS: [&str; 4] =
    ["--skip", "a_cluster_loses_nothing_under_faults", "--skip", "a_record_survives_accidents"];

/// A job's name and level, a crate, the installation of the programs, and the crate's ignored tests that need them.
type Ignored = (&'static str, Level, &'static str, fn() -> Result<()>, &'static [&'static str]);

const IGNORED: [Ignored; 11] = [
    (
        "console/browser",
        Quick,
        "milena",
        browser,
        &["the_console_works_in_chromium", "behind_nginx", "console::sso::a_"],
    ),
    ("console/refresh", Full, "milena", browser, &["sessions_outlast_their_first_token"]),
    ("console/kafka", Full, "milena", kafka, &["the_console_works_with_apache_kafka"]),
    ("objects/minio", Quick, "objects", || objects::ensure_minio().map(drop), &["on_minio"]),
    ("objects/azurite", Full, "objects", || objects::ensure_azurite().map(drop), &["on_azurite"]),
    ("batches", Quick, "records", kafka, &["kafka_reads_our_batches_in_every_codec_and_level"]),
    ("avro", Full, "schema", || oracle::ensure_avro_jars().map(drop), &["apache_avro_has_the_same"]),
    ("certificates", Full, "security", || system::need(JDK), &["the_jdk_has_the_same_verdicts"]),
    ("transcripts/apis", Full, "node", kafka, &["apache_kafka_has_the_same_transcripts"]),
    ("transcripts/permissions", Full, "node", kafka, &["apache_kafka_has_the_same_permission_matrix"]),
    ("transcripts/commands", Full, "milena", kafka, &COMMANDS_ON_KAFKA),
];

const COMMANDS_ON_KAFKA: [&str; 6] = [
    "a_state_file_is_applied_to_apache_kafka",
    "apache_kafka_has_the_same_metadata_shell",
    "apache_kafka_has_the_same_server_arguments",
    "apache_kafka_has_the_same_telemetry_protocol",
    "the_audit_log_is_the_same_under_kafkas_controller",
    "the_commands_manage_kafkas_share_and_streams_groups",
];

fn kafka() -> Result<()> {
    oracle::ensure_jars().map(drop)
}

fn browser() -> Result<()> {
    ["chromium-driver", "nginx"].into_iter().try_for_each(system::need)?;
    milena_testkit::oidc::ensure_provider().map(drop)
}

pub(super) fn jobs(workspace: &Workspace) -> Vec<Job> {
    let mut targets = Vec::from_iter(workspace.crates.iter().flat_map(|it| &it.targets));
    targets.sort_by_key(|target| !FIRST.contains(&target.owner.as_str()));
    let mut jobs = Vec::from_iter(targets.iter().map(|target| whole(workspace, target)));
    let all = || Vec::from_iter(targets.iter().copied().cloned());
    for (name, level, owner, install, tests) in IGNORED {
        let targets = workspace.get(owner).targets.clone();
        let job = Job::new(name, move |settings| {
            install()?;
            run(settings, &targets, tests, |test| test.arg("--ignored").env("MILENA_KAFKA_LIBS", oracle::libs()))
        });
        jobs.push(job.from(level).reads(workspace.test_inputs(owner)).reads((level > Quick).then_some("compat")));
    }
    let named = |name: &str| Vec::from_iter(all().into_iter().filter(|target| target.name == name));
    let suites = named("suite");
    let client = named("client");
    let all = all();
    jobs.extend([
        Job::new("portable", move |it| portable(it, &suites))
            .reads(workspace.sources("io net log"))
            .reads(["crates/node/tests"]),
        Job::new("client", move |it| client_on_kafka(it, &client)).from(Full).reads(workspace.test_inputs("milena")),
        // Without them, the tests of full disks pass without a check.
        Job::new("namespaces", |_| system::need_user_namespaces().map(|()| Outcome::passed(1))),
        Job::new("docs", move |it| run(it, &all, &DOCS_TESTS, |test| test)).reads(DOCS),
    ]);
    jobs.into_iter().map(|job| job.on(BUILD).reads([file!()])).collect()
}

/// The job that runs all ordinary tests of a binary.
fn whole(workspace: &Workspace, target: &Target) -> Job {
    let is_unit = ["lib", "bin"].contains(&target.kind.as_str());
    let name = format!("{}/{}", target.owner, if is_unit { &target.kind } else { &target.name });
    let others = OTHER_INPUTS.iter().filter(|(it, _)| *it == name).flat_map(|(_, inputs)| inputs.iter().copied());
    // A simulation never waits, and has its own clock.
    let (lane, priority) =
        if target.owner == "sim" { (Lane::Background, LOWEST_PRIORITY) } else { (Lane::Foreground, 0) };
    let binary = target.clone();
    let mut job = Job::new(format!("tests/{name}"), move |settings| {
        let mut test = settings.build()?.test(&binary, priority)?;
        if settings.level > Quick {
            test.args(WITHOUT_LONG_SIMULATIONS);
        }
        count_tests([test], &[])
    });
    job.may_be_empty = is_unit;
    job.lane(lane).reads(workspace.test_inputs(&target.owner)).reads(others)
}

fn run(
    settings: &Settings,
    targets: &[Target],
    filters: &[&str],
    configure: impl Fn(&mut Command) -> &mut Command,
) -> Result<Outcome> {
    let mut tests = targets.iter().map(|target| settings.build()?.test(target, 0)).collect::<Result<Vec<_>>>()?;
    for test in &mut tests {
        configure(test);
    }
    count_tests(tests, filters)
}

/// The integration tests with the portable implementation of the platform module.
fn portable(settings: &Settings, suites: &[Target]) -> Result<Outcome> {
    let filters: &[&str] = if settings.level == Quick { &PORTABLE_TESTS } else { &[] };
    run(settings, suites, filters, |test| test.args(WITHOUT_LONG_SIMULATIONS).env("MILENA_PORTABLE_IO", "1"))
}

/// The client's tests against Apache Kafka.
fn client_on_kafka(settings: &Settings, client: &[Target]) -> Result<Outcome> {
    let server = servers::kafka()?.start()?;
    run(settings, client, &[], |test| test.env("MILENA_TEST_BOOTSTRAP", server.addr().to_string()))
}
