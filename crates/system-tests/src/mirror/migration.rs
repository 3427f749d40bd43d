//! The manual's migration of a running transactional application, from Kafka 3.9 with ZooKeeper.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use milena_testkit::server::Server;
use milena_testkit::server::process::Process;
use milena_testkit::tool::Tool;
use milena_testkit::wait::{poll, wait_for};

use super::lab::Lab;
use super::manual::{Manual, write_login};
use super::programs::java;
use super::records::Log;
use super::site::Site;
use crate::compat::program::Program;
use crate::security::fixtures::Fixtures;

/// The input and the output of the application.
const TOPICS: [&str; 2] = ["orders", "orders-billed"];
/// A group that only consumes.
const AUDIT: &str = "consume orders-billed --group audit --committed --exit -X auto.offset.reset=earliest";

pub(super) fn follow_manual(lab: &Lab) -> Result<()> {
    let fixtures = Fixtures::create()?;
    let (_zookeeper, kafka, source) = start_source(lab, &fixtures, &Tool::Kafka3.find()?)?;
    let (server, target) = lab.start(fixtures.configure(lab.milena("target"), "authorizer open", &[])?)?;
    TOPICS.iter().try_for_each(|topic| source.create(topic, "--partitions 3").map(drop))?;
    let mut application = start(source, &[0])?;

    let mut manual = grant_login(&kafka, target)?;
    manual.step("Create the mirror")?;

    // The plan asks for the state that stays behind, which this login may not list.
    let of_plan = denials(&kafka);
    let is_listing =
        |line: &String| ["DescribeAcls", "DescribeUserScramCredentials"].iter().any(|it| line.contains(it));
    ensure!(of_plan.iter().all(is_listing), "the plan has exceeded its rights: {of_plan:?}");

    manual.step("Wait for the copy")?;
    poll("the first bill", || source.values(TOPICS[1]), |values| !values.is_empty())?;
    let mut audited = source.run(AUDIT)?;
    ensure!(!audited.is_empty(), "the group has read nothing at the source");
    manual.step("Move the consumers")?;
    audited += &target.run(AUDIT)?;

    let printed = application.stop()?;
    let next: usize = printed.last().and_then(|line| line.strip_prefix("next ")).context("it has failed")?.parse()?;
    manual.step("Stop the producers, and promote")?;
    ensure!(source.values(TOPICS[1])?.len() < next, "the application has no backlog to move");
    for topic in TOPICS {
        (0..3).try_for_each(|partition| Log { site: source, topic, partition }.expect_copy(target))?;
    }
    let denied = denials(&kafka);
    ensure!(denied == of_plan, "the mirror has exceeded its rights: {denied:?}");
    drop(kafka);

    manual.step("Start the producers")?;
    let total = next + 30;
    application = start(target, &[next, total])?;
    poll("all bills", || Ok(target.values(TOPICS[1])?.len()), |count| *count >= total)?;
    application.stop()?;
    manual.step("Delete the mirror")?;
    audited += &target.run(AUDIT)?;
    TOPICS.iter().try_for_each(|topic| expect_once(topic, &target.values(topic)?.join("\n"), total))?;
    expect_once("the group", &audited, total)?;
    ensure!(!(server.log() + &lab.transcript()?).contains("mirror-secret"), "the password is in a log");
    manual.finish()
}

/// Starts ZooKeeper, and a broker with the users `admin` and `mirror`.
pub(super) fn start_source<'a>(lab: &'a Lab, fixtures: &Fixtures, libs: &Path) -> Result<(Process, Server, Site<'a>)> {
    let (zookeeper, options) = lab.zookeeper(libs)?;
    let options = fixtures.configure(options.listener("TEST"), "mirror p12", &["admin".to_owned()])?;
    let (kafka, source) = lab.start(options.set("authorizer.class.name", "kafka.security.authorizer.AclAuthorizer"))?;
    write_login(lab, fixtures, "admin")?;
    source.set_password("mirror", "mirror-secret")?;
    Ok((zookeeper, kafka, source))
}

/// Runs the manual's first step, which writes `old.properties`. Returns the other steps.
pub(super) fn grant_login<'a>(kafka: &Server, target: Site<'a>) -> Result<Manual<'a>> {
    let old = kafka.listener("TEST")?;
    let addresses = [("old-1:9092", old.to_string()), ("new-1:9092", format!("{} --timeout 120", target.addr))];
    let mut manual = Manual::open(target.lab, "Migrate a cluster", &addresses)?;
    manual.step("Give the mirror a login")?;
    wait_for("the login", || Site { addr: old, ..target }.run("topic list --command-config old.properties"))?;
    Ok(manual)
}

/// Starts the application, and waits until it has aborted a transaction and committed one.
fn start(site: Site<'_>, numbers: &[usize]) -> Result<Program> {
    let mut java = java("Billing")?;
    java.arg(site.addr.to_string()).args(numbers.iter().map(usize::to_string));
    let mut program = Program::start("billing", &mut java, &site.lab.dir)?;
    for outcome in ["aborted", "committed"] {
        program.wait_for(outcome, |line| (line == outcome).then_some(()))?;
    }
    Ok(program)
}

fn expect_once(name: &str, lines: &str, total: usize) -> Result<()> {
    let mut numbers = lines.lines().map(str::parse).collect::<Result<Vec<usize>, _>>()?;
    numbers.sort_unstable();
    ensure!(numbers.iter().copied().eq(0..total), "{name} does not have each number below {total} once: {numbers:?}");
    Ok(())
}

/// The lines of the source's authorizer that deny the mirror's login.
fn denials(kafka: &Server) -> Vec<String> {
    kafka.log().lines().filter(|line| line.contains("User:mirror is Denied")).map(str::to_owned).collect()
}
