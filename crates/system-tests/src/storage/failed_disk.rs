//! Disk failure in a running process: `strace` injects EIO into system calls on one partition's files. That log
//! directory must go offline while the other keeps serving. After a restart on a healthy disk, all acknowledged data
//! must be present.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail};
use milena_testkit::batch::{Batch, Record, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::poll;
use rustix::process::{Pid, Signal, kill_process};

/// The failing calls: writes, fsyncs, reads, and zero-copy sends.
const CALLS: [&str; 4] = ["pwrite64,pwritev,pwritev2", SYNCS, READS, SENDS];
const SYNCS: &str = "fsync,fdatasync";
const READS: &str = "pread64,preadv,preadv2";
const SENDS: &str = "sendfile";
/// A record size, in bytes, that is sent with `sendfile` instead of being copied.
const SENT_FROM_FILE: usize = 40 << 10;
/// A record size that is synced in its segment instead of the journal.
const SYNCED_IN_PLACE: usize = 200 << 10;
const PARTITIONS: i32 = 4;
const KAFKA_STORAGE_ERROR: i64 = 56;

/// Injects each kind of failure once.
pub(crate) fn run(options: &Options) -> Result<()> {
    for calls in CALLS {
        let dir = tempfile::Builder::new().prefix("milena-failing-").tempdir()?;
        if let Err(error) = fail(options, dir.path(), calls) {
            return Err(error.context(format!("{calls} fail; the directory is {}", dir.keep().display())));
        }
    }
    Ok(())
}

fn fail(options: &Options, dir: &Path, calls: &str) -> Result<()> {
    let (first, second) = (dir.join("data"), dir.join("data-b"));
    let dirs = format!("{},{}", first.display(), second.display());
    let mut server = options.clone().dir(dir).set("log.dirs", &dirs).start()?;
    let mut client = server.client()?;
    super::create(&mut client, super::TOPIC, PARTITIONS)?;
    for partition in 0..PARTITIONS {
        super::produce(&mut client, partition, &batch(calls)?)?;
    }
    let is_on = |dir: &Path, partition: i32| dir.join(format!("{}-{partition}", super::TOPIC)).exists();
    let of =
        |dir: &Path| (0..PARTITIONS).find(|partition| is_on(dir, *partition)).context("a directory without partitions");
    let (intact, broken) = (of(&first)?, of(&second)?);
    let faults = inject(&server, &second.join(format!("{}-{broken}", super::TOPIC)), calls)?;
    let response = match calls {
        READS => fetch(&mut client, broken)?.0,
        SENDS => fetch_after_a_cut(&server, broken)?,
        _ => write(&mut client, broken, calls)?,
    };
    if response != KAFKA_STORAGE_ERROR {
        bail!("the failing disk returned error code {response}");
    }
    let response = write(&mut server.client()?, intact, "")?;
    if response != 0 {
        bail!("a write to the healthy disk returned error code {response}");
    }
    detach(faults)?;
    server.stop()?;
    server.start()?;
    let mut client = server.client()?;
    super::produce(&mut client, broken, &batch(calls)?)?;
    for partition in 0..PARTITIONS {
        let acknowledged = if partition == intact || partition == broken { 2 } else { 1 };
        let found = fetch(&mut client, partition)?.1;
        if found < acknowledged {
            bail!("partition {partition} has {found} of {acknowledged} batches");
        }
    }
    Ok(())
}

fn batch(calls: &str) -> Result<Vec<u8>> {
    let long = |bytes| vec![Record::text(0, 0, "key", &"x".repeat(bytes))];
    let batch = match calls {
        SENDS => Batch::new(super::now()?, long(SENT_FROM_FILE)),
        SYNCS => Batch::new(super::now()?, long(SYNCED_IN_PLACE)),
        _ => Batch::of(10, super::now()?),
    };
    Ok(batch.build())
}

/// Makes these system calls of the server fail on a partition's files from now on.
fn inject(server: &Server, partition: &Path, calls: &str) -> Result<Child> {
    let pid = server.pid().context("the server is running")?.to_string();
    let mut strace = Command::new("strace");
    strace.args(["-f", "-q", "-o", "/dev/null", "-p", &pid, "-e", &format!("inject={calls}:error=EIO")]);
    for file in super::listed(partition)? {
        strace.arg("-P").arg(file);
    }
    let mut child = strace.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().context("strace cannot be run")?;
    poll("strace to attach", || Ok(child.try_wait()?.is_some() || is_traced(&pid)?), |is_done| *is_done)?;
    if child.try_wait()?.is_some() {
        bail!("strace exited: {}", String::from_utf8_lossy(&child.wait_with_output()?.stderr));
    }
    Ok(child)
}

/// Whether every thread of the process is traced.
fn is_traced(pid: &str) -> Result<bool> {
    for task in fs::read_dir(format!("/proc/{pid}/task"))? {
        let status = fs::read_to_string(task?.path().join("status")).unwrap_or_default();
        if status.contains("TracerPid:\t0\n") {
            return Ok(false);
        }
    }
    Ok(true)
}

fn detach(mut strace: Child) -> Result<()> {
    kill_process(Pid::from_child(&strace), Signal::TERM)?;
    strace.wait()?;
    Ok(())
}

/// Writes a batch and returns the error code.
fn write(client: &mut RawClient, partition: i32, calls: &str) -> Result<i64> {
    let response = Produce::new(super::TOPIC, partition, &batch(calls)?).call(client, 9)?;
    response["errorCode"].as_i64().with_context(|| response.to_string())
}

/// Returns the error code of a second fetch. The first is truncated, because the response length is already sent when
/// the file read fails.
fn fetch_after_a_cut(server: &Server, partition: i32) -> Result<i64> {
    if let Ok(response) = fetch(&mut server.client()?, partition) {
        bail!("a read from the failing disk returned {response:?}");
    }
    Ok(fetch(&mut server.client()?, partition)?.0)
}

/// Fetches a partition and returns the error code and the number of batches.
fn fetch(client: &mut RawClient, partition: i32) -> Result<(i64, usize)> {
    let response = Fetch::new(super::TOPIC, partition, 0).call(client, 12)?;
    let records = milena_testkit::wire::from_base64(response["records"].as_str().unwrap_or_default())?;
    Ok((response["errorCode"].as_i64().with_context(|| response.to_string())?, Stored::split(&records)?.len()))
}
