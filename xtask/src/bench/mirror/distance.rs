//! One partition whose source is far away.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use milena_system_tests::monitoring::milena;
use milena_testkit::wait::wait_for;

use super::{Bench, Topic};
use crate::bench::rounds::summary;
use crate::bench::{figures, load};

const ONE_WAY: Duration = Duration::from_millis(25);
const BACKLOG_MIB: i32 = 256;
/// A direction holds up to this many reads, which is far more than loopback carries in [`ONE_WAY`].
const MAX_CHUNKS: usize = 4096;
const CHUNK_BYTES: usize = 256 << 10;

/// In each round a new target copies the same backlog.
pub(super) fn run(bench: &Bench<'_>) -> Result<()> {
    let mut source = bench.source()?;
    let topic = Topic::create(&source, "far", 1)?;
    let fill =
        "produce --keep --topic far --partitions 1 --connections 1 --record-bytes 1024 --warmup 0 --duration 120";
    figures(load(bench.kbench, &format!("{fill} --max-mib {}", bench.scaled(BACKLOG_MIB)), &source)?)?;
    let proxy = delay_line(source.addr())?;
    source.stop()?;
    source.set("advertised.listeners", &format!("PLAINTEXT://{proxy}"))?;
    source.start()?;
    let round = |number| {
        let target = bench.node(&format!("target-{number}")).start()?;
        // The command may still run when the copy begins.
        let rate = thread::scope(|scope| {
            let create = scope.spawn(|| milena(&target, &format!("mirror create m --from {proxy} --execute")));
            let timed = wait_for("the topic", || topic.records(&target)).and_then(|before| {
                let started = Instant::now();
                let mib = (topic.await_copy(&source, &target)? - before) as f64 / 1024.0;
                Ok(mib / started.elapsed().as_secs_f64())
            });
            create.join().expect("running a command does not panic").and(timed)
        })?;
        bench.check_copy(&topic, &source, &target)?;
        Ok(rate)
    };
    let rates = (0..bench.args.rounds).map(round).collect::<Result<Vec<f64>>>()?;
    println!("  MiB/s of one partition, with {:?} of round trip: {}", ONE_WAY * 2, summary(rates.into_iter()));
    Ok(())
}

/// Starts a proxy that delays every byte in both directions, and returns its address. It listens until the process ends.
fn delay_line(server: SocketAddr) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    let connect = move |client: TcpStream| {
        let server = TcpStream::connect(server)?;
        forward(client.try_clone()?, server.try_clone()?)?;
        forward(server, client)
    };
    // A failure closes the client's connection.
    thread::spawn(move || listener.incoming().for_each(|client| _ = client.and_then(connect)));
    Ok(addr)
}

/// Reading goes on while earlier bytes wait, so the delay does not limit the rate.
fn forward(mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, in_flight) = mpsc::sync_channel::<(Instant, Vec<u8>)>(MAX_CHUNKS);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + ONE_WAY, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, bytes) in in_flight {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}
