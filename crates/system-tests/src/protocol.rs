//! The recorded cases and requests, and malicious clients.

use anyhow::{Context, Result, ensure};
use milena_testkit::differential::{cases, requests, runner};
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::tool::Tool::Kafka;
use milena_testkit::{hostile, oracle};

use crate::Part::{Default, Recordings};
use crate::{Test, expect_all, expect_none};

/// The number of servers that share the recorded cases. It is fixed, so that a case has the same neighbours on any machine.
pub(crate) const CASE_SHARDS: usize = 4;

pub(crate) fn tests() -> Vec<Test> {
    let mut tests = vec![
        Test::new("hostile", Default, &[], hostile),
        Test::new("requests/replay", Default, &[], replay_requests),
        Test::counting("requests/recording", Recordings, &[Kafka], |_| requests::check_recording(&kafka()?.start()?)),
    ];
    for shard in 1..=CASE_SHARDS {
        tests.push(Test::new(format!("cases/{shard}"), Default, &[], move |milena| cases(milena.clone(), shard)));
        tests.push(Test::new(format!("oracle/{shard}"), Recordings, &[Kafka], move |_| cases(kafka()?, shard)));
    }
    tests
}

fn kafka() -> Result<Options> {
    Ok(Options::new(Kind::Kafka(oracle::jars()?)))
}

/// A shard of the recorded cases, counted from 1.
pub(crate) fn cases(options: Options, shard: usize) -> Result<()> {
    let cases = cases::all()?.into_iter().skip(shard - 1).step_by(CASE_SHARDS).collect();
    on_server(options, |server| {
        let results = runner::run(server, cases, &[], |_| {})?;
        println!("{}", runner::summary(&results));
        expect_none(results.iter().filter(|result| result.is_bad()))
    })
}

fn replay_requests(milena: &Options) -> Result<()> {
    on_server(milena.clone(), |server| expect_none(requests::replay(server, &[])?.iter().filter(|it| it.is_bad())))
}

fn hostile(milena: &Options) -> Result<()> {
    // Connections arrive fast enough to overflow a backlog of 50.
    let options = milena.clone().set("socket.listen.backlog.size", "4096");
    let options = hostile::LIMITS.into_iter().fold(options, |options, (key, value)| options.set(key, value));
    on_server(options, |server| expect_all(hostile::CHECKS.map(|(name, check)| check(server).context(name)).into()))
}

/// Runs a check on a new server, which must not panic. After a failure, the server's directory is kept.
fn on_server(options: Options, check: impl FnOnce(&Server) -> Result<()>) -> Result<()> {
    let mut server = options.start()?;
    let result = check(&server).and_then(|()| {
        ensure!(!server.log().contains("panicked"), "the server has panicked");
        Ok(())
    });
    result.with_context(|| {
        server.keep();
        format!("the server's directory is {}", server.dir().display())
    })
}
