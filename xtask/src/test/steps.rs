//! The table of jobs. They start in this order, the longest first, so that the run does not end with one of them.

use anyhow::Result;
use milena_system_tests::packages::Arch;
use milena_system_tests::parts::Part;
use milena_system_tests::{
    cluster, helm, kerberos, kubernetes, mirror, monitoring, parts, relay, test_frameworks, tiered,
};
use milena_testkit::differential::requests::check_recording;

use super::Level::{Full, Nightly};
use super::changes::{EVERYTHING, git_files, is_within};
use super::job::Job;
use super::job::Lane::{Alone, Background};
use super::workspace::{MANIFESTS, Workspace};
use super::{
    Outcome, Settings, crate_tests, debug_build, install, instructions, security, servers, simulation, syscalls, tools,
    upgrade,
};

/// The build that the black-box jobs use.
const BINARY: &str = "binary";
/// The build of all test binaries.
pub(super) const BUILD: &str = "build";

/// The crates that the black-box jobs exercise. Any crate can break any of these jobs, so this is a choice of the likely
/// ones for `--changed`, and the default run stays the gate.
const APIS: &str = "api broker config controller coordinator metadata peers protocol records telemetry";
const REPLICATION: &str = "broker controller io isr log node peers quorum raft replica rpc runtime";
const MEMBERSHIP: &str = "broker controller node quorum raft rpc";
const STORAGE: &str = "coordinator format io log metadata quorum records replica types";
const TOOLS: &str = "cli cli-admin client kafka-admin-tools kafka-tools milena operations storage-tools";
const SECURITY: &str = "acl api audit http-client net pattern rpc security";
const MIRRORS: &str = "broker cli-admin client config controller mirror operations replica";
const TIERS: &str = "broker http-client log objects peers remote replica";

/// All jobs. The black-box ones wait for the debug binary if they test it.
pub(super) fn all(workspace: &Workspace, tests_debug_binary: bool) -> Vec<Job> {
    let code = Vec::from_iter(workspace.crates.iter().map(|it| it.dir.as_str()).chain(MANIFESTS));
    let reads_code = |job: Job| job.reads(code.iter().copied());
    let on_binary = |job: Job| if tests_debug_binary { job.on(BINARY) } else { job };
    let reads_harness = |job: Job| job.reads(workspace.test_inputs("xtask"));
    let mut jobs = Vec::from(debug_builds().map(reads_code));
    jobs.push(Job::new("inputs", check_inputs).reads([EVERYTHING, ".ci", ".gitignore"]));
    jobs.push(Job::new("scripts", tools::scripts).reads(["crates/console", "xtask"]));
    jobs.push(Job::new("shell-lints", tools::shell_lints).reads(tools::SHELL_SCRIPTS).reads(["xtask"]));
    jobs.push(Job::new("java-lints", tools::java_lints).reads(tools::JAVA_PROGRAMS).reads(["xtask"]));
    jobs.push(reads_harness(Job::new("chart", |_| helm::render().map(Outcome::passed))).reads(["deploy/helm"]));
    jobs.extend(black_box(workspace).into_iter().map(on_binary).map(reads_harness));
    jobs.extend(crate_tests::jobs(workspace));
    jobs.extend(recordings().into_iter().map(reads_harness));
    jobs.extend(simulation::jobs(workspace));
    jobs.extend(upgrade::builds());
    jobs.extend(upgrade::jobs().map(on_binary).map(reads_code));
    jobs.extend(install::dist_jobs().into_iter().map(reads_code));
    jobs.extend(other_builds().map(reads_code));
    jobs
}

fn debug_builds() -> [Job; 7] {
    [
        Job::new(BINARY, debug_build::binary).lane(Background),
        Job::new(BUILD, debug_build::all).on(BINARY).lane(Background),
        Job::new("fmt", tools::fmt).reads(["rustfmt.toml"]),
        Job::new("doc-tests", debug_build::doc_tests).on(BUILD).reads(["docs/client.md"]),
        Job::new("deny", tools::deny).reads(["deny.toml"]),
        // These hold Cargo's lock for long.
        Job::new("rustdoc", debug_build::rustdoc).after(&[BUILD, "doc-tests"]).lane(Background),
        Job::new("clippy", debug_build::clippy).on(BUILD).after(&["doc-tests"]).lane(Background).reads(["clippy.toml"]),
    ]
}

/// The jobs that test Milena's binary.
fn black_box(workspace: &Workspace) -> Vec<Job> {
    let of = |crates: &str| workspace.sources(crates);
    let part = |step: &str, part: &'static Part| {
        Job::new(format!("{step}/{}", part.name), |it| (part.run)(&it.milena()).map(Outcome::passed))
            .from(part.level)
            .reads(["compat"])
    };
    let mut jobs = vec![
        Job::new("compat", servers::compat).reads(of(APIS)).reads(of("registry schema")).reads(["compat"]),
        Job::new("security", security::single_node).reads(of(SECURITY)).reads(["compat"]),
        Job::new("hostile", servers::hostile).reads(of("api broker net protocol")),
    ];
    jobs.extend(cluster::RUNS.iter().map(|run| {
        let job = Job::new(format!("cluster/{}", run.name), |it| Ok(run.start(&it.binary, None, it.level)?.into()));
        // The clusters with real clients take minutes, and the simulator puts the replicas under the same faults.
        let is_slow = run.needs_java && run.level < Full;
        job.from(run.level)
            .reads(of(if is_slow { MEMBERSHIP } else { REPLICATION }))
            .reads(["compat"])
            .reads(run.name.ends_with("machines").then_some("docs/compatibility.md"))
    }));
    jobs.extend(cluster::recovery::ACCIDENTS.iter().map(|accident| {
        let name = format!("recovery/{}", accident.name);
        let job = Job::new(name, |it| accident.run(&it.binary, it.level).map(Outcome::passed));
        job.from(accident.level)
            .reads(of(REPLICATION))
            .reads((accident.name == "backup").then_some("docs/deployment.md"))
    }));
    jobs.extend(parts::PARTS.iter().map(|it| {
        let tests_tools = ["aliases", "tools", "commands", "dump"].iter().any(|word| it.name.contains(word));
        part("files", it).reads(if tests_tools { [of(TOOLS), of(APIS)].concat() } else { of(STORAGE) })
    }));
    jobs.extend(tiered::PARTS.iter().map(|it| part("tiered", it).reads(of(TIERS))));
    jobs.extend(relay::PARTS.iter().map(|it| {
        part("relay", it).reads(of(TIERS)).reads(of(REPLICATION)).reads(["compat", "docs/relay.md"]).lane(Alone)
    }));
    jobs.extend(mirror::PARTS.iter().map(|it| part("mirror", it).reads(of(MIRRORS)).reads(["docs/mirroring.md"])));
    jobs.extend(
        (1..=servers::CASE_SHARDS).map(|shard| {
            Job::new(format!("cases/{shard}"), move |it| servers::cases(it.milena(), shard)).reads(of(APIS))
        }),
    );
    jobs.extend(test_frameworks::FRAMEWORKS.map(|(name, check)| {
        Job::new(format!("frameworks/{name}"), move |it| check(&it.binary).map(|()| Outcome::passed(1)))
            .reads(of("milena"))
            .reads(["examples"])
            .reads(install::PYTHON)
    }));
    jobs.extend([
        Job::new("requests/replay", servers::requests).reads(of(APIS)),
        Job::new("tls-cluster", security::cluster).from(Full).reads(of(SECURITY)).reads(of(REPLICATION)),
        Job::new("kerberos", |it| kerberos::run(&it.binary, it.level).map(Outcome::passed))
            .reads(of(SECURITY))
            .reads(["compat", "crates/security/tests/rules"]),
        Job::new("monitoring", |it| monitoring::run(it.milena()).map(Outcome::passed))
            .reads(of("api broker http metrics milena mirror node remote replica"))
            .reads(["deploy/alerts.yaml", "deploy/dashboard.json"]),
        Job::new("syscalls", syscalls::run).reads(of("api broker io isr log net replica rpc runtime")),
        Job::new("kubernetes", |it| kubernetes::run(&it.binary).map(Outcome::passed))
            .from(Full)
            .reads(of("config milena security")),
        // The pods have their real ports, which some tests open on all addresses.
        Job::new("helm", |it| helm::install(&it.binary).map(Outcome::passed))
            .from(Full)
            .after(&["tests"])
            .reads(of(TOOLS))
            .reads(["deploy/helm", "deploy/kubernetes.yaml", "docker"]),
    ]);
    jobs
}

/// The jobs that check a live Apache Kafka against its recordings.
fn recordings() -> Vec<Job> {
    let cases = (1..=servers::CASE_SHARDS)
        .map(|shard| Job::new(format!("oracle/{shard}"), move |_| servers::cases(servers::kafka()?, shard)));
    let requests =
        Job::new("requests/recording", |_| check_recording(&servers::kafka()?.start()?).map(Outcome::passed));
    cases.chain([requests]).map(|job| job.from(Full).reads(["compat/oracle"])).collect()
}

/// The builds in other profiles, and their tests.
fn other_builds() -> [Job; 8] {
    let build = |name, run: fn(&Settings) -> Result<Outcome>| Job::new(name, run).lane(Background).from(Full);
    [
        build("release", tools::release),
        // The counts include the server's timers, which fire more often per turn on a busy machine.
        build("instructions", instructions::release).on("release").lane(Alone),
        build("dist-counts", instructions::dist).on(&install::build_of(Arch::HOST)).lane(Alone),
        // These replace the release binary.
        build("install/pip", install::with_pip).after(&["dist", "instructions"]).reads(install::PYTHON),
        build("install/cargo", install::from_git).after(&["dist", "instructions", "install/pip"]),
        build("package", install::package).after(&[BUILD]),
        build("macos", tools::macos).after(&["package"]),
        build("fuzz", tools::fuzz).after(&["install", "macos"]).from(Nightly).reads(["fuzz"]),
    ]
}

/// Fails for a tracked file that no job names, and for an input that names no file.
fn check_inputs(_: &Settings) -> Result<Outcome> {
    let mut inputs: Vec<_> = all(&Workspace::load()?, true).into_iter().flat_map(|job| job.inputs).collect();
    inputs.sort();
    inputs.dedup();
    inputs.retain(|input| input != EVERYTHING);
    let files = git_files(&["--cached"])?;
    let unread = files.iter().filter(|file| !inputs.iter().any(|input| is_within(file, input)));
    let absent = inputs.iter().filter(|input| !milena_testkit::cache::repository().join(input).exists());
    let mut failures = Vec::from_iter(unread.map(|file| format!("{file} is the input of no job in {}", file!())));
    failures.extend(absent.map(|input| format!("the input {input} does not exist")));
    Ok(Outcome { passed: usize::from(failures.is_empty()), failures, ..Outcome::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test::Level;

    fn jobs() -> Vec<Job> {
        all(&Workspace::load().unwrap(), true)
    }

    fn affected_by(file: &str) -> Vec<String> {
        let is_affected =
            |job: &Job| job.level == Level::Quick && job.inputs.iter().any(|input| is_within(file, input));
        jobs().into_iter().filter(is_affected).map(|job| job.name).collect()
    }

    #[test]
    fn names_are_unique_and_dependencies_exist() {
        let jobs = jobs();
        for (index, job) in jobs.iter().enumerate() {
            assert_eq!(jobs.iter().filter(|other| other.is(&job.name)).count(), 1, "{}", job.name);
            assert!(
                job.builds.iter().all(|name| jobs[..index].iter().any(|build| build.name == *name)),
                "{}",
                job.name
            );
            assert!(job.after.iter().all(|name| jobs.iter().any(|other| other.is(name))), "{}", job.name);
        }
    }

    #[test]
    fn an_edit_affects_a_crate_and_its_dependents() {
        let affected = affected_by("crates/replica/src/partition.rs");
        let has = |name: &str| affected.iter().any(|it| it == name);
        for name in ["clippy", "tests/replica/lib", "tests/sim/suite", "tests/milena/commands", "files/killed"] {
            assert!(has(name), "{name}");
        }
        for name in ["tests/log/lib", "tests/client/lib", "files/aliases", "chart"] {
            assert!(!has(name), "{name}");
        }
    }

    #[test]
    fn an_edit_of_a_test_does_not_affect_other_crates() {
        let affected = affected_by("crates/log/tests/suite/main.rs");
        assert!(affected.iter().any(|it| it == "tests/log/suite"));
        assert!(!affected.iter().any(|it| it.starts_with("tests/replica")));
    }

    #[test]
    fn an_edit_of_the_docs_affects_only_their_tests() {
        assert_eq!(affected_by("docs/cli.md"), ["inputs", "tests/xtask/tidy", "docs"]);
    }
}
