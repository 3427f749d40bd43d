//! The commands and the clients' settings of docs/operate/relay.md, with a store that works and one that stops.

use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_testkit::proxy::Mode;
use milena_testkit::server::Options;
use milena_testkit::wait::poll;
use milena_testkit::{cache, oracle};

use super::Zones;
use crate::cluster::logs::expect_identical;
use crate::cluster::workload::ASSIGNMENT;
use crate::compat::program::Program;
use crate::system;
use crate::tools::java::class_path;

const TOPIC: &str = "clicks";

fn manual() -> Result<String> {
    Ok(fs::read_to_string(cache::repository().join("docs/operate/relay.md"))?)
}

/// The settings below a comment in a block of the manual.
fn settings(comment: &str) -> Result<Vec<String>> {
    let page = manual()?;
    let (_, rest) = page.split_once(&format!("\n# {comment}\n")).with_context(|| format!("no block for {comment}"))?;
    Ok(rest.lines().take_while(|line| line.contains('=')).map(str::to_owned).collect())
}

/// A transactional Java producer.
struct Clicks {
    program: Program,
    committed: u64,
}

impl Clicks {
    /// Creates the topic, starts the producer, and then turns the relay on as the manual says.
    fn start(zones: &Zones, overrides: &[&str]) -> Result<Self> {
        zones.cluster.create_topic(TOPIC, &ASSIGNMENT, &[("min.insync.replicas", "2")])?;
        let libs = oracle::jars()?;
        let mut java = oracle::java(&libs, 256);
        java.args(["-cp", &class_path(&libs, "relay", &["Clicks"])?, "Clicks", "transactional.id=clicks"]);
        java.arg(format!("bootstrap.servers={}", zones.cluster.bootstrap())).args(settings("Java")?).args(overrides);
        let mut clicks = Self { program: Program::start(TOPIC, &mut java, zones.cluster.node(1).dir())?, committed: 0 };
        clicks.await_commits(1)?;
        // This also shows that the count at the sockets sees replication.
        let direct = zones.routes(TOPIC)?.of("off");
        ensure!(direct > 0 && zones.bytes_between_nodes()? > direct / 2, "the sockets lack the {direct} direct bytes");
        let page = manual()?;
        let line = page.lines().find_map(|line| line.trim().strip_prefix("milena config set topic"));
        zones.milena(&format!("config set topic {}", line.context("the manual has no `config set`")?))?;
        Ok(clicks)
    }

    fn await_commits(&mut self, count: usize) -> Result<()> {
        for _ in 0..count {
            self.committed = self.program.wait_for("a commit", |line| line.parse().ok())?;
        }
        Ok(())
    }

    /// Waits until the relay works. The nodes must then send each other under 1 % of the next bytes that they replicate.
    fn expect_relayed(&self, zones: &Zones, megabytes: u64) -> Result<()> {
        let await_stored = |megabytes: u64| {
            let wanted = zones.routes(TOPIC)?.of("store") + megabytes * 1_000_000;
            let read = || {
                // Each read starts a process.
                std::thread::sleep(Duration::from_millis(500));
                zones.routes(TOPIC)
            };
            poll("bytes in the store", read, |routes| routes.of("store") >= wanted)
        };
        poll("the relay", || zones.milena("topic describe clicks"), |text| !text.contains(" fail on "))?;
        let routes = await_stored(7)?;
        let before = zones.bytes_between_nodes()?;
        let stored = await_stored(megabytes)?.expect_stored_since(&routes, &[])?;
        let sent = zones.bytes_between_nodes()?.checked_sub(before).context("a connection has closed")?;
        println!("relay: {sent} bytes between the nodes for {stored} replicated ones");
        ensure!(sent * 100 < stored, "the nodes have sent each other {sent} bytes, and replicated {stored}");
        Ok(())
    }

    /// Checks that all replicas have each committed record once.
    fn finish(self, zones: &Zones) -> Result<()> {
        let committed = self.program.kill()?.iter().filter_map(|line| line.parse().ok()).fold(self.committed, u64::max);
        // This aborts the open transaction, for which a reader would wait.
        zones.milena("produce clicks -X transactional.id=clicks")?;

        let read = || -> Result<Vec<u64>> {
            let values = zones.milena("consume clicks --from beginning --committed -e")?;
            Ok(values.split_whitespace().map(str::parse).collect::<Result<Vec<u64>, _>>()?)
        };
        poll("the last markers", || Ok(read()?.len() as u64), |count| *count >= committed)?;
        let mut numbers = read()?;
        numbers.retain(|number| *number < committed);
        numbers.sort_unstable();
        ensure!(numbers.iter().copied().eq(0..committed), "{} records for {committed} committed ones", numbers.len());
        expect_identical(&zones.cluster, TOPIC, 0)
    }
}

/// Every batch gets an object, so that the routes do not depend on how a burst falls into the lingers.
fn start(options: &Options) -> Result<Zones> {
    Zones::start(Vec::new(), vec![options.clone().set("milena.relay.min.bytes", "0"); 3])
}

pub(super) fn follow(options: &Options) -> Result<()> {
    start(options)?.run(|zones| {
        let clicks = Clicks::start(zones, &[])?;
        clicks.expect_relayed(zones, 20)?;
        clicks.finish(zones)?;
        let ends = zones.milena("consume clicks:1 clicks:2 --from beginning -e")?;
        ensure!(ends.is_empty(), "the Java producer has left its rack");

        let input = zones.cluster.node(1).dir().join("input");
        fs::write(&input, format!("{:1000}\n", "click").repeat(10_000))?;
        let before = zones.routes(TOPIC)?;
        let mut kcat = Command::new("kcat");
        kcat.args(["-P", "-t", TOPIC, "-b", &zones.cluster.bootstrap()]).stdin(File::open(input)?);
        system::run(kcat.args(settings("librdkafka")?.iter().flat_map(|setting| ["-X", setting])))?;
        ensure!(
            zones.routes(TOPIC)?.expect_stored_since(&before, &[])? > 20_000_000,
            "librdkafka's records are missing"
        );
        Ok(())
    })
}

/// The store is stopped for a minute, while the producer writes to all three leaders.
pub(super) fn outage(options: &Options) -> Result<()> {
    start(options)?.run(|zones| {
        let mut clicks = Clicks::start(zones, &["partitioner.rack.aware=false"])?;
        clicks.expect_relayed(zones, 100)?;
        zones.proxy.set(Mode::Hung);
        let stopped = Instant::now();
        while stopped.elapsed() < Duration::from_secs(60) {
            clicks.await_commits(1)?;
        }
        let described = zones.milena("topic describe clicks")?;
        ensure!(described.contains("uploads fail on brokers 1, 2, 3"), "{described}");
        ensure!(zones.cluster.node(1).log().contains("the relay's uploads fail"), "the log has no warning");
        zones.proxy.set(Mode::Up);
        clicks.expect_relayed(zones, 50)?;
        clicks.finish(zones)
    })
}
