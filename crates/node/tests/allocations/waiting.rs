//! A consumer's steady state: each fetch waits at the log end until an append wakes it or it times out.

use std::io::Write;
use std::net::TcpStream;

use milena_testkit::batch::Codec;
use milena_testkit::wire;
use serde_json::json;

use crate::{
    ALL_ITERATIONS, Line, NO_SESSION, assert_allocations, batch, fetch, produce, receive, request, waiting_fetch,
};

/// Partitions that are fetched.
const PARTITIONS: i32 = 2;

/// Session id and epoch for each iteration's fetch.
fn sessions(line: &mut Line, in_session: bool) -> Vec<(i32, i32)> {
    if !in_session {
        return vec![NO_SESSION; ALL_ITERATIONS];
    }
    let started = wire::response("Fetch", 12, line.turn(&fetch(PARTITIONS, 0, (0, 0)), 1)).unwrap();
    let id = started.body["sessionId"].as_i64().unwrap() as i32;
    (1..).map(|epoch| (id, epoch)).take(ALL_ITERATIONS).collect()
}

/// In each iteration `consumers` fetches wait, half of them in a session, and each partition gets a record of `value`
/// bytes.
fn woken_fetches_cost_nothing(consumers: usize, value: usize) {
    let mut line = Line::new();
    let batch = batch(1, value, Codec::None);
    let (append, bytes) = (produce(PARTITIONS, &batch), batch.len() * PARTITIONS as usize);
    // Its response is sent once the fetch pipelined behind it has started to wait.
    let herald = request("ApiVersions", 3, &json!({}));
    let poll = |(offset, session)| [&herald[..], &waiting_fetch(PARTITIONS, offset, session, 60_000, bytes)].concat();
    let consumer = |number: usize| {
        let polls: Vec<_> = (0..).zip(sessions(&mut line, number.is_multiple_of(2))).map(poll).collect();
        (TcpStream::connect(line.stream.peer_addr().unwrap()).unwrap(), polls.into_iter())
    };
    let mut consumers: Vec<_> = (0..consumers).map(consumer).collect();
    assert_allocations(&format!("{} fetches that are woken by {bytes} bytes", consumers.len()), 0, || {
        for (stream, polls) in &mut consumers {
            stream.write_all(&polls.next().unwrap()).unwrap();
            receive(stream, 1, &mut line.reply);
        }
        line.turn(&append, 1);
        for (stream, _) in &mut consumers {
            assert!(receive(stream, 1, &mut line.reply).len() > bytes);
        }
    });
}

#[test]
fn many_fetches_that_are_woken_by_short_records_allocate_nothing() {
    woken_fetches_cost_nothing(24, 100);
}

#[test]
fn fetches_that_are_woken_by_long_records_allocate_nothing() {
    woken_fetches_cost_nothing(2, 40_000);
}

#[test]
fn a_fetch_that_times_out_allocates_nothing() {
    let mut line = Line::new();
    for (what, in_session) in [("a wait in vain, in a session", true), ("a wait in vain, without a session", false)] {
        let poll = |session| waiting_fetch(PARTITIONS, 0, session, 1, 1);
        let polls: Vec<_> = sessions(&mut line, in_session).into_iter().map(poll).collect();
        line.series_costs(what, polls.iter().map(Vec::as_slice), 1, 0);
    }
}
