//! Counts the system calls per request with strace. Only receiving, writing the log, responding and waiting are
//! allowed. Nothing is timed.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::server::{Options, Server};
use rustix::process::{Pid, Signal, kill_process};

use super::turns::{self, Fixture, Turn};

/// Number of measured turns for each fixture. The cluster may still be syncing its 200 new partitions, which takes up to
/// 600 calls of one kind. Their average must round to 0.
const TURNS: [u64; 3] = [400, 1300, 400];

/// The system call limit per turn.
fn limit(turn: &str) -> u64 {
    match turn {
        // Wait, receive, respond.
        "ApiVersions" | "Heartbeat" | "ConsumerGroupHeartbeat" => 3,
        // Two requests; the batch and its marker; three states of the transaction.
        "a transaction of one Produce request and EndTxn" => 2 * 3 + 2 + 3,
        // Two reads find the batch, which is sent from its file. One write stores the acknowledgement.
        "ShareFetch of 10 records" => 5 + 2 + 1,
        // One write for each partition.
        "a Produce request for 10 partitions" => 3 + 10,
        // Received in two pieces.
        "a Produce request with 100 kB" => 6,
        // Large records are sent from the file, between the writes of the bytes before and after them.
        "a fetch of 100 kB" => 5,
        // Wait, receive and respond for the Produce request and for the follower's fetch, and one write.
        "a small replicated Produce request, on the leader" => 3 + 3 + 1,
        // The Produce request with 100 kB, and the fetch of 100 kB.
        "a replicated Produce request with 100 kB, on the leader" => 6 + 5,
        // Received in up to three pieces, as the leader sends it. The low-water mark is set and reset. One write, one send.
        "a replica fetch of 100 kB, on the follower" => 3 * 2 + 2 + 2,
        // One log write, or one read of the records for the response.
        _ => 4,
    }
}

/// Counts the calls of every turn.
pub(super) fn run(milena: &Options) -> Result<()> {
    let mut results = Vec::new();
    for (start, turns) in turns::FIXTURES.into_iter().zip(TURNS) {
        let fixture = start(milena.clone())?;
        results.extend(fixture.turns.iter().map(|turn| check(&fixture, turn, turns).context(turn.name)));
    }
    crate::expect_all(results)
}

fn check(fixture: &Fixture, turn: &Turn, turns: u64) -> Result<()> {
    let calls = count(fixture.measured(), turn, turns)?;
    // Round each call's average, so that occasional calls of background threads do not count.
    let each: u64 = calls.values().map(|calls| (calls + turns / 2) / turns).sum();
    println!("{}: {each} system calls", turn.name);

    let limit = limit(turn.name);
    ensure!(each <= limit, "{each} system calls per turn, the limit is {limit}; in {turns} turns {calls:?}");
    Ok(())
}

/// All calls of the server during the turns, by name.
fn count(server: &Server, turn: &Turn, turns: u64) -> Result<BTreeMap<String, u64>> {
    let mut stream = turn.warmed_up()?;
    let table = server.dir().join("strace.txt");
    let pid = server.pid().context("the server is running")?.to_string();
    let mut command = Command::new("strace");
    command.args(["-f", "-c", "-o"]).arg(&table).args(["-p", &pid]);
    let mut strace = command.stderr(Stdio::piped()).spawn().context("strace")?;
    let mut stderr = BufReader::new(strace.stderr.take().context("it is piped")?);
    let mut line = String::new();
    stderr.read_line(&mut line)?;
    let attached = line.contains("attached");
    let turned = if attached { turn.repeat(&mut stream, turns) } else { Ok(()) };
    let _ = kill_process(Pid::from_child(&strace), Signal::INT);
    strace.wait()?;
    ensure!(attached, "strace: {}", line.trim());
    turned?;
    calls(&table)
}

/// The calls in strace's table: the fourth column is their number, the last one their name.
fn calls(table: &Path) -> Result<BTreeMap<String, u64>> {
    let text = std::fs::read_to_string(table)?;
    let rows = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let counted = rows.filter_map(|row| Some((row.last()?.to_string(), row.get(3)?.parse().ok()?)));
    let calls: BTreeMap<_, _> = counted.filter(|(name, _)| name != "total").collect();
    if calls.is_empty() {
        bail!("strace counted no calls:\n{text}");
    }
    Ok(calls)
}
