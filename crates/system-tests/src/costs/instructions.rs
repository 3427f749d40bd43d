//! Counts the instructions per request with callgrind, and checks that records are not copied. Nothing is timed, and
//! kernel work is excluded.
//!
//! The limits apply to the thread that serves the requests. The other threads run timers, whose share grows with the time
//! that the turns take. Handing work to one of them costs system calls, which [`super::syscalls`] limits.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::system;

use super::turns::{self, Fixture, LONG, Turn};

/// Number of measured turns. They share the cost of the timers that fire while callgrind takes its two commands.
const TURNS: u64 = 600;

/// The instruction limit per turn. It is above the measured count, to allow for other compiler versions.
fn limit(turn: &str) -> u64 {
    match turn {
        "ApiVersions" => 4_300,
        "a small Produce request" => 9_600,
        "64 small Produce requests at once" => 275_000,
        "a Produce request for 10 partitions" => 43_000,
        "a Produce request with 100 records" => 30_000,
        // Mostly the checksum.
        "a Produce request with 100 kB" => 49_000,
        "a fetch of small records" => 10_200,
        "a fetch of 100 kB" => 10_800,
        "a small replicated Produce request, on the leader" => 28_000,
        "a replicated Produce request with 100 kB, on the leader" => 68_000,
        "a replica fetch of small records, on the follower" => 11_500,
        "a replica fetch of 100 kB, on the follower" => 52_000,
        "Heartbeat" => 9_100,
        "ConsumerGroupHeartbeat" => 18_500,
        "OffsetCommit for 10 partitions" => 49_000,
        "a transaction of one Produce request and EndTxn" => 72_000,
        "ShareFetch of 10 records" => 56_000,
        "a validated Produce request with 100 records" => 70_000,
        _ => 0,
    }
}

/// The store limit of a turn with 100 kB. The widest store has 32 bytes, so a copy of the records would exceed it.
fn store_limit(turn: &str) -> u64 {
    let other_stores = match turn {
        "a replicated Produce request with 100 kB, on the leader" => 4_000,
        "a replica fetch of 100 kB, on the follower" => 1_000,
        _ => 0,
    };
    other_stores + LONG as u64 / 32
}

/// The counts for one turn.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Counted {
    instructions: u64,
    /// Instructions that write to memory.
    stores: u64,
}

/// Counts the instructions of every turn in an optimized binary.
pub(super) fn check(binary: PathBuf) -> Result<()> {
    let options = Options::new(Kind::Milena(binary));
    let mut results = Vec::new();
    for start in turns::FIXTURES {
        let dir = tempfile::Builder::new().prefix("milena-callgrind-").tempdir()?;
        let file = format!("--callgrind-out-file={}", dir.path().join("out").display());
        let callgrind = ["valgrind", "--tool=callgrind", "--cache-sim=yes", "--separate-threads=yes", &file];
        let fixture = start(options.clone().under(&callgrind))?;
        results.extend(fixture.turns.iter().map(|turn| check_turn(&fixture, turn, dir.path()).context(turn.name)));
    }
    crate::expect_all(results)
}

/// Counts a turn of a server whose callgrind writes its dumps to `dir`.
fn check_turn(fixture: &Fixture, turn: &Turn, dir: &Path) -> Result<()> {
    let name = turn.name;
    let mut stream = turn.warmed_up()?;
    // Timers can only add instructions, so the lower of two counts is the more exact one.
    let mut measure = || count(fixture.measured(), turn, &mut stream, dir);
    let (Counted { instructions, stores }, others) = measure()?.min(measure()?);
    println!("{name}: {instructions} instructions, {stores} stores; other threads: {others} instructions");

    ensure!(instructions <= limit(name), "{instructions} instructions per turn, the limit is {}", limit(name));
    if name.contains("100 kB") {
        ensure!(stores <= store_limit(name), "{stores} stores per turn, so the records are copied");
    }
    Ok(())
}

/// The counts of the busiest thread, and the instructions of all others.
fn count(server: &Server, turn: &Turn, stream: &mut TcpStream, dir: &Path) -> Result<(Counted, u64)> {
    let earlier = dumps(dir)?;
    control(server, "--zero")?;
    turn.repeat(stream, TURNS)?;
    control(server, "--dump")?;
    let mut threads = dumps(dir)?.difference(&earlier).map(|dump| read(dump)).collect::<Result<Vec<_>>>()?;
    threads.sort_unstable();
    let busiest = threads.pop().context("callgrind wrote no dump")?;
    Ok((busiest, threads.iter().map(|thread| thread.instructions).sum()))
}

/// The files of all dumps so far. A dump has one for each thread.
fn dumps(dir: &Path) -> Result<BTreeSet<PathBuf>> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

fn read(dump: &Path) -> Result<Counted> {
    let text = std::fs::read_to_string(dump)?;
    let line = |start: &str| text.lines().find_map(|line| line.strip_prefix(start)).map(str::split_whitespace);
    let events = line("events:").context("no events")?;
    let totals = line("totals:").context("no totals")?.map(|total| total.parse::<u64>().unwrap_or(0));
    // Callgrind omits trailing zeros.
    let totals = totals.chain(std::iter::repeat(0));
    let of =
        |name| events.clone().zip(totals.clone()).find(|(event, _)| *event == name).map(|(_, total)| total / TURNS);
    Ok(Counted { instructions: of("Ir").context("no Ir")?, stores: of("Dw").context("no Dw")? })
}

/// Sends callgrind a command and waits for it to complete.
fn control(server: &Server, what: &str) -> Result<()> {
    let pid = server.pid().context("the server is running")?.to_string();
    system::run(Command::new("callgrind_control").args([what, &pid]))
}
