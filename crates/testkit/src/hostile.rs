//! Malicious or demanding clients. The server must keep its memory bounded, isolate its connections and stay
//! responsive.

mod hold;
mod storm;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::client::RawClient;
use crate::requests::{Fetch, Produce};
use crate::server::{Options, Server};
use crate::{batch, ready, wire};

/// Allowed growth of resident memory during a check, in MiB. Includes buffers kept for reuse.
const GROWTH_MIB: u64 = 64;

/// Server settings. The request memory budget equals one maximum-size frame, so that clients can exhaust it.
pub const LIMITS: [(&str, &str); 3] = [
    ("socket.request.max.bytes", "33554432"),
    ("queued.max.request.bytes", "33554432"),
    ("log.segment.delete.delay.ms", "0"),
];
const LARGEST_FRAME: i32 = 33_554_432;

/// A named check.
pub type Check = (&'static str, fn(&Server) -> Result<()>);

/// All checks.
pub const CHECKS: [Check; 7] = [
    ("random and corrupt requests", storm::storm),
    ("large length prefixes without a body", large_lengths),
    ("two thousand stalled connections", stalled),
    ("slow frames that exhaust the memory budget", hold::trickle),
    ("a client that keeps the maintenance thread busy", hold::busy_maintenance),
    ("a fetch of thousands of partitions", wide_fetch),
    ("metadata of four thousand partitions", wide_metadata),
];

/// The process's resident memory in MiB.
///
/// # Errors
/// When the process has exited.
pub fn resident_mib(server: &Server) -> Result<u64> {
    let pid = server.pid().context("the server is not running")?;
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let kib: u64 = line.trim().trim_end_matches("kB").trim().parse()?;
    Ok(kib / 1024)
}

/// Runs `attack` and checks that another client is served before and after, and that memory stays flat.
fn within_bounds(server: &Server, attack: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut bystander = server.client()?;
    bystander.call("Metadata", 1, &json!({"topics": []}))?;
    let before = resident_mib(server)?;
    attack()?;
    bystander.call("Metadata", 1, &json!({"topics": []})).context("another connection failed")?;
    let after = resident_mib(server)?;
    ensure!(after <= before + GROWTH_MIB, "resident memory went from {before} to {after} MiB");
    Ok(())
}

/// Sends the maximum frame length followed by only a few bytes. The server must not allocate for the declared length.
fn large_lengths(server: &Server) -> Result<()> {
    let mut held = Vec::new();
    within_bounds(server, || {
        for _ in 0..200 {
            let mut client = server.client()?;
            client.send_bytes(&LARGEST_FRAME.to_be_bytes())?;
            client.send_bytes(&[0, 0, 0, 9, 0, 0])?;
            held.push(client);
        }
        std::thread::sleep(Duration::from_millis(300));
        Ok(())
    })
}

/// Connections that stop in the middle of a frame.
fn stalled(server: &Server) -> Result<()> {
    let frame = wire::framed(&wire::request("Metadata", 1, 1, Some("x"), &json!({"topics": []}))?);
    let mut held = Vec::new();
    within_bounds(server, || {
        for _ in 0..2000 {
            let mut client = server.client()?;
            client.send_bytes(&frame[..frame.len() - 3])?;
            held.push(client);
        }
        Ok(())
    })?;
    // The clients were only slow: completing the frame gets a response.
    let last = held.last_mut().context("connections were opened")?;
    last.send_bytes(&frame[frame.len() - 3..])?;
    last.next_frame().map(drop)
}

fn create(client: &mut RawClient, name: &str, partitions: i32) -> Result<()> {
    let topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1});
    let reply = client.call("CreateTopics", 7, &json!({"topics": [topic], "timeoutMs": 60000}))?;
    ensure!(reply["topics"][0]["errorCode"] == 0, "{name}: {}", reply["topics"][0]["errorCode"]);
    Ok(())
}

/// Fetches many partitions whose limits add up to gigabytes. The response must respect the request's overall limit.
fn wide_fetch(server: &Server) -> Result<()> {
    let mut client = server.client()?;
    client.timeout = Duration::from_secs(120);
    create(&mut client, "wide", 2000)?;
    ready::leader(&mut client, "wide", [1999])?;
    for partition in 0..20 {
        let record = batch::Record::text(0, 0, "k", &"x".repeat(900_000));
        let batch = batch::Batch::new(1_700_000_000_000, vec![record]).build();
        let response = Produce::new("wide", partition, &batch).call(&mut client, 9)?;
        ensure!(response["errorCode"] == 0, "produce: {response}");
    }
    let body = Fetch::each("wide", 0..2000, 0).set("maxBytes", 4 << 20).body();
    within_bounds(server, || {
        let reply = client.call("Fetch", 12, &body)?;
        let returned = reply["responses"][0]["partitions"].as_array().map_or(0, Vec::len);
        ensure!(returned == 2000, "{returned} partitions are in the response");
        let all = reply["responses"][0]["partitions"].as_array().into_iter().flatten();
        let bytes: usize = all.filter_map(|p| p["records"].as_str()).map(|r| r.len() * 3 / 4).sum();
        ensure!(bytes <= 6 << 20, "{bytes} bytes were sent for a limit of 4 MiB");
        Ok(())
    })
}

/// One connection pipelines Metadata requests for a large cluster and barely reads. Another connection on the same
/// reactor must still be served. The responses total 200 MB, so a reactor that builds them all first either blocks
/// forever or buffers them.
fn wide_metadata(server: &Server) -> Result<()> {
    let server = &Options::new(server.kind().clone()).set("num.network.threads", "1").start()?;
    let mut client = server.client()?;
    client.timeout = Duration::from_secs(120);
    for number in 0..4 {
        let name = format!("many-{number}");
        create(&mut client, &name, 1000)?;
        ready::leader(&mut client, &name, [999])?;
    }
    let request = wire::framed(&wire::request("Metadata", 9, 1, None, &json!({"topics": null}))?);
    let mut flooder = server.client()?;
    flooder.timeout = client.timeout;
    within_bounds(server, || {
        flooder.send_bytes(&request.repeat(2000))?;
        for _ in 0..10 {
            flooder.next_frame().context("metadata")?;
            client.call("ApiVersions", 3, &json!({}))?;
        }
        Ok(())
    })
}
