//! Clients that monopolise shared resources: request memory, and the time of background tasks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{LARGEST_FRAME, create, within_bounds};
use crate::client::{Event, RawClient};
use crate::requests::Produce;
use crate::server::Server;
use crate::wait::poll;
use crate::{batch, ready};

/// Number of connections that start a maximum-size frame. Each sends `INITIAL_BYTES` bytes of it at once.
const TRICKLING: usize = 64;
const INITIAL_BYTES: usize = 512 << 10;
/// Pause between two bytes of a trickle.
const TRICKLE: Duration = Duration::from_millis(250);
/// Request timeout of a well-behaved client.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of requests that a well-behaved client sends meanwhile.
const NORMAL_REQUESTS: usize = 20;

/// Many connections start a large frame, which exhausts the request memory, and then send an occasional byte. Both new
/// and existing clients must still be served.
pub(super) fn trickle(server: &Server) -> Result<()> {
    let frame = [&LARGEST_FRAME.to_be_bytes()[..], &vec![0; INITIAL_BYTES]].concat();
    let started: Result<Vec<RawClient>> = (0..TRICKLING)
        .map(|_| {
            let mut client = server.client()?;
            client.timeout = TRICKLE;
            Ok(client)
        })
        .collect();
    let served = AtomicBool::new(false);
    let mut there = server.client()?;
    there.timeout = WAIT_TIMEOUT;
    within_bounds(server, || {
        std::thread::scope(|scope| {
            let tricklers: Vec<_> =
                started?.into_iter().map(|client| scope.spawn(|| hold(client, &frame, &served))).collect();
            let good = behave_normally(server, &mut there);
            let closed = poll(
                "a trickling connection to be closed",
                || Ok(tricklers.iter().any(|it| it.is_finished())),
                |any| *any,
            );
            served.store(true, Ordering::Release);
            let ended =
                tricklers.into_iter().map(|thread| thread.join().unwrap_or(false)).filter(|ended| *ended).count();
            good.context("while frames trickle")?;
            ensure!(ended > 0, "no connection was closed, so the memory budget was never exhausted");
            closed.map(drop)
        })
    })
}

/// Sends the start of a frame, then single bytes until the other clients were served. Returns whether the server closed
/// the connection.
fn hold(mut client: RawClient, frame: &[u8], served: &AtomicBool) -> bool {
    // If the server stops reading, the socket buffer fills up. That also counts as a trickle.
    let _ = client.send_bytes(frame);
    while !served.load(Ordering::Acquire) {
        match client.next_event(TRICKLE) {
            Ok(Event::Silent) => drop(client.send_bytes(&[0])),
            _ => return true,
        }
    }
    false
}

fn behave_normally(server: &Server, there: &mut RawClient) -> Result<()> {
    for number in 0..NORMAL_REQUESTS {
        there.call("Metadata", 1, &json!({"topics": []})).with_context(|| format!("request {number}"))?;
        let mut new = server.client()?;
        new.timeout = WAIT_TIMEOUT;
        new.call("ApiVersions", 3, &json!({})).with_context(|| format!("new connection {number}"))?;
    }
    Ok(())
}

/// Sends DeleteRecords back to back, and each wakes the file maintenance thread. The thread must still do its other
/// work and remove the files of a deleted topic.
pub(super) fn busy_maintenance(server: &Server) -> Result<()> {
    let mut client = server.client()?;
    client.timeout = WAIT_TIMEOUT;
    create(&mut client, "shrinking", 1)?;
    ready::leader(&mut client, "shrinking", [0])?;
    let batch = batch::Batch::new(1_700_000_000_000, vec![batch::Record::text(0, 0, "k", "v")]).build();
    Produce::new("shrinking", 0, &batch).call(&mut client, 9)?;
    create(&mut client, "vanishing", 1)?;
    ready::leader(&mut client, "vanishing", [0])?;
    within_bounds(server, || {
        client.call("DeleteTopics", 4, &json!({"topicNames": ["vanishing"], "timeoutMs": 60000}))?;
        let partitions = json!([{"partitionIndex": 0, "offset": 1}]);
        let body = json!({"topics": [{"name": "shrinking", "partitions": partitions}], "timeoutMs": 60000});
        let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
        while has_files_of(server, "vanishing-")? {
            ensure!(std::time::Instant::now() < deadline, "the files of a deleted topic still exist");
            client.call("DeleteRecords", 2, &body)?;
        }
        Ok(())
    })
}

fn has_files_of(server: &Server, start: &str) -> Result<bool> {
    let entries = std::fs::read_dir(server.data_dir())?.collect::<Result<Vec<_>, _>>()?;
    Ok(entries.iter().any(|entry| entry.file_name().to_string_lossy().starts_with(start)))
}
