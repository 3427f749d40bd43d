//! Milena on an S3 server that is distant or hangs.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use milena_system_tests::tiered::stores;
use milena_testkit::objects::{BUCKET, ObjectServer, REGION, S3_KEY, S3_SECRET};
use milena_testkit::proxy::{Mode, Proxy};
use milena_testkit::server::{Options, Server};
use milena_testkit::system;
use milena_testkit::tool::Tool;
use serde_json::json;

use super::{Bench, Filled, is_log, print_ratio};
use crate::bench::rounds::{summary, take_turns};
use crate::bench::{field, milena};
use crate::setup;

const DELAY: Duration = Duration::from_millis(30);
/// The plain download has this many requests in flight, each for a range of this size.
const PARALLEL_RANGES: &str = "10";
const RANGE_BYTES: u64 = 8 << 20;

fn start(bench: &Bench<'_>, dir: &Path, proxy: &Proxy) -> Result<Server> {
    stores::s3(Options::new(milena(bench.args)?).production(0, &[]).dir(dir), proxy.addr()).start()
}

/// One consumer against a plain download, and the downloads that ten consumers cause.
pub(super) fn download(bench: &Bench<'_>, dir: &Path) -> Result<()> {
    setup::install(&[Tool::Curl, Tool::Minio])?;
    let s3 = ObjectServer::s3()?;
    let proxy = Proxy::start(s3.addr(), DELAY)?;
    let mut server = start(bench, dir, &proxy)?;
    let filled = bench.fill(&server, "download", 1024, 128)?;
    filled.copy()?;
    filled.delete_local_segments()?;
    let mut read_uncached = |consumers| {
        server.stop()?;
        server.start()?;
        // A lookup by time waits for the metadata. It finds the last record, which is local.
        filled.topic.await_offset(super::now_ms()?, filled.last_offset)?;
        let before = proxy.downloaded_bytes();
        let mut run = bench.read(&server, &filled, consumers)?;
        let downloads = (proxy.downloaded_bytes() - before) as f64 / filled.bytes();
        ensure!(downloads >= 1.0, "only {downloads:.2} of the topic came from the store");
        run["downloads"] = downloads.into();
        Ok(run)
    };
    let mut measure = |is_plain: &bool| {
        if *is_plain { Ok(json!({"window_s": download_plainly(&s3, &proxy, &filled)?})) } else { read_uncached(1) }
    };
    let rounds = bench.rounds(|number| take_turns(number, &[false, true], &mut measure))?;
    print_ratio("MB/s, one consumer / a plain download", &rounds, |run| filled.bytes() / 1e6 / field(run, "/window_s"));
    let [node, consumer, store] = ["/server_cpu_s", "/client_cpu_s", "/other_cpu_s"]
        .map(|at| summary(rounds.iter().map(|round| field(&round[0], at) / filled.bytes() * 1e9)));
    println!("CPU s/GB: the node {node}, its consumer {consumer}, the S3 server with its proxy {store}");
    let runs = (0..bench.args.rounds).map(|_| read_uncached(10)).collect::<Result<Vec<_>>>()?;
    let [downloads, mib] = ["/downloads", "/peak_rss_mib"].map(|at| summary(runs.iter().map(|run| field(run, at))));
    println!("downloads of each byte for ten consumers: {downloads}, with a peak of {mib} MiB");
    Ok(())
}

/// The seconds in which curl downloads the segments.
fn download_plainly(s3: &ObjectServer, proxy: &Proxy, filled: &Filled) -> Result<f64> {
    let logs = stores::objects(&s3.dir().join(BUCKET), &filled.topic.id).into_iter().filter(|path| is_log(path));
    let options = format!(
        "--fail --noproxy * -o /dev/null --aws-sigv4 aws:amz:{REGION}:s3 -u {S3_KEY}:{S3_SECRET} \
         -H x-amz-content-sha256:UNSIGNED-PAYLOAD"
    );
    let mut requests = Vec::new();
    for (path, size) in logs.zip(&filled.segment_bytes) {
        let url = format!("http://{}/{}", proxy.addr(), path.strip_prefix(s3.dir())?.display());
        let starts = (0..*size).step_by(RANGE_BYTES as usize);
        requests.extend(starts.map(|start| format!("{options} -r {start}-{} {url}", start + RANGE_BYTES - 1)));
    }
    let mut curl = Command::new("curl");
    curl.args(["--no-progress-meter", "--parallel", "--parallel-immediate", "--parallel-max", PARALLEL_RANGES]);
    let before = proxy.downloaded_bytes();
    let started = Instant::now();
    system::run(curl.args(requests.join(" --next ").split(' ')))?;
    ensure!((proxy.downloaded_bytes() - before) as f64 >= filled.bytes(), "curl's download is incomplete");
    Ok(started.elapsed().as_secs_f64())
}

/// A producer's latency while copies hang and ten consumers wait for remote records, and on a node without tiering.
pub(super) fn hung(bench: &Bench<'_>, dir: &Path) -> Result<()> {
    setup::install(&[Tool::Minio])?;
    let s3 = ObjectServer::s3()?;
    let proxy = Proxy::start(s3.addr(), Duration::ZERO)?;
    let tiered = start(bench, &dir.join("tiered"), &proxy)?;
    let plain = Options::new(milena(bench.args)?).production(0, &[]).dir(&dir.join("plain")).start()?;
    let load = format!(
        "mix --partitions 4 --connections 1 --records 8 --rate {} --config segment.bytes=8388608",
        bench.scaled(20_000)
    );
    // Each round has a new outage, because kbench stops at the error that a download's timeout causes.
    let measure_hung = |number| {
        let cold = format!("cold-{number}");
        let filled = bench.fill(&tiered, &cold, 16, 8)?;
        filled.copy()?;
        filled.delete_local_segments()?;
        proxy.set(Mode::Hung);
        let load = format!("{load} --config remote.storage.enable=true --cold-topic {cold} --cold-readers 10");
        bench.kbench(&tiered, &load).inspect(|_| proxy.set(Mode::Up))
    };
    let measure = |number, is_hung| if is_hung { measure_hung(number) } else { bench.kbench(&plain, &load) };
    let rounds = bench.rounds(|number| take_turns(number, &[true, false], |is_hung| measure(number, *is_hung)))?;
    for quantile in ["p50", "p99"] {
        let label = format!("{quantile} of Produce in µs, a hung store / no tiering");
        print_ratio(&label, &rounds, |run| field(&run["latency_us"], &format!("/{quantile}")));
    }
    Ok(())
}
