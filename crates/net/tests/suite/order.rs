//! The order of immediate and deferred replies, and the ways in which a service closes a connection.

use crate::common::{Event, Running, config};
use milena_net::NetConfig;

fn served(frame: &[u8]) -> Event {
    Event::Served(frame.to_vec())
}

#[test]
fn replies_leave_in_request_order_whatever_order_they_come_in() {
    let running = Running::start(config());
    let mut client = running.connect();
    client.send(&[b"r0", b"l1", b"r1", b"w2", b"r2", b"l3", b"n", b"N4", b"r3"]);
    assert_eq!(client.receive(), b"r0", "what stands before the later reply does not wait");
    running.service.wait_for(&served(b"r3"), 1);
    for gate in [4, 3, 2, 1] {
        running.service.open(b'0' + gate);
    }
    for reply in ["l1", "r1", "w2", "r2", "l3", "r3"] {
        assert_eq!(client.receive(), reply.as_bytes());
    }
    client.echo(b"r4");
}

#[test]
fn frames_behind_a_holding_reply_are_served_once_it_is_ready() {
    let running = Running::start(config());
    let mut client = running.connect();
    client.send(&[b"r0", b"l1", b"h2", b"r3", b"h4", b"r5"]);
    assert_eq!(client.receive(), b"r0");
    running.service.wait_for(&served(b"h2"), 1);
    running.service.open(b'2');
    // Served although the reply before is still outstanding.
    running.service.wait_for(&served(b"h4"), 1);
    assert!(!running.service.events().contains(&served(b"r5")));
    running.service.open(b'1');
    for reply in ["l1", "h2", "r3"] {
        assert_eq!(client.receive(), reply.as_bytes());
    }
    assert!(!running.service.events().contains(&served(b"r5")));
    running.service.open(b'4');
    assert_eq!(client.receive(), b"h4");
    assert_eq!(client.receive(), b"r5");
}

#[test]
fn frames_taken_together_get_their_replies_in_order() {
    let running = Running::start(config());
    let mut client = running.connect();
    client.send(&[b"a0", b"h1", b"r2", b"l3", b"r4"]);
    assert_eq!(client.receive(), b"a0");
    running.service.wait_for(&served(b"a0"), 1);
    client.send(&[b"r5"]);
    running.service.open(b'3');
    running.service.open(b'1');
    for reply in ["h1", "r2", "l3", "r4", "r5"] {
        assert_eq!(client.receive(), reply.as_bytes());
    }
}

#[test]
fn deferred_replies_are_limited_by_max_in_flight() {
    let running = Running::start(NetConfig { max_in_flight: 3, ..config() });
    let mut client = running.connect();
    client.send(&[b"l0", b"l1", b"l2", b"l3", b"r4"]);
    running.service.wait_for(&served(b"l2"), 1);
    assert!(!running.service.events().contains(&served(b"l3")));
    for gate in (b'0'..=b'3').rev() {
        running.service.open(gate);
    }
    for reply in ["l0", "l1", "l2", "l3", "r4"] {
        assert_eq!(client.receive(), reply.as_bytes());
    }
}

#[test]
fn all_frames_of_a_wake_up_are_served_in_one_call() {
    let running = Running::start(config());
    let mut client = running.connect();
    let batch: Vec<u8> = (0..64).flat_map(|_| crate::common::framed(b"r")).collect();
    client.send_raw(&batch);
    for _ in 0..64 {
        assert_eq!(client.receive(), b"r");
    }
    assert_eq!(running.service.events().iter().filter(|event| **event == Event::Called).count(), 1);
}

#[test]
fn a_close_comes_after_the_replies_before_it() {
    let running = Running::start(config());
    let mut client = running.connect();
    client.send(&[b"l0", b"r1", b"c", b"r2"]);
    running.service.wait_for(&served(b"c"), 1);
    running.service.open(b'0');
    assert_eq!(client.receive(), b"l0");
    assert_eq!(client.receive(), b"r1");
    client.assert_finished();
    running.service.wait_for(&Event::Disconnected, 1);
    assert!(!running.service.events().contains(&served(b"r2")));
}

#[test]
fn a_deferred_close_drops_the_replies_behind_it() {
    let running = Running::start(config());
    let mut client = running.connect();
    client.send(&[b"r0", b"k1", b"r2", b"l3"]);
    running.service.wait_for(&served(b"l3"), 1);
    running.service.open(b'1');
    assert_eq!(client.receive(), b"r0");
    client.assert_finished();
}

#[test]
fn an_immediate_close_waits_for_nothing() {
    let running = Running::start(config());
    let mut client = running.connect();
    client.send(&[b"l0", b"C"]);
    client.assert_gone();
}

#[test]
fn a_failed_reply_leaves_nothing_behind() {
    let running = Running::start(config());
    let mut client = running.connect();
    client.send(&[b"r0", b"e", b"r1"]);
    for reply in ["r0", "error", "r1"] {
        assert_eq!(client.receive(), reply.as_bytes());
    }
}

#[test]
fn a_peer_that_finished_sending_still_gets_its_replies() {
    let running = Running::start(config());
    let mut client = running.connect();
    client.send(&[b"l0", b"h1", b"r2"]);
    client.finish_sending();
    running.service.wait_for(&served(b"h1"), 1);
    running.service.open(b'0');
    running.service.open(b'1');
    for reply in ["l0", "h1", "r2"] {
        assert_eq!(client.receive(), reply.as_bytes());
    }
    client.assert_finished();
}

#[test]
fn a_panic_ends_its_connection_only() {
    let running = Running::start(config());
    let mut bystanders = [running.connect(), running.connect()];
    for bystander in &mut bystanders {
        bystander.echo(b"r0");
    }
    for frame in [&b"x"[..], b"y7"] {
        // One on each reactor.
        for _ in 0..2 {
            let mut client = running.connect();
            client.send(&[frame]);
            running.service.open(b'7');
            client.assert_gone();
        }
    }
    running.service.wait_for(&Event::Disconnected, 4);
    for bystander in &mut bystanders {
        bystander.echo(b"r1");
    }
}

#[test]
fn a_missing_reply_closes_the_connection() {
    let running = Running::start(config());
    for frames in [&[&b"u"[..]][..], &[b"0"]] {
        let mut client = running.connect();
        client.send(frames);
        client.assert_gone();
    }
}

#[test]
fn a_lazily_written_reply_holds_later_frames_and_sends_nothing_if_it_fails() {
    let running = Running::start(NetConfig { reactors: Some(1), ..config() });
    let mut client = running.connect();
    running.service.open(b'2');
    client.send(&[b"l1", b"w2 holds", b"w3 fails"]);
    running.service.wait_for(&served(b"w2 holds"), 1);
    // Once the only reactor replies on another connection, it has finished that turn.
    running.connect().echo(b"r0");
    assert!(!running.service.events().contains(&served(b"w3 fails")));
    running.service.open(b'1');
    assert_eq!((client.receive(), client.receive()), (b"l1".to_vec(), b"w2 holds".to_vec()));
    running.service.open(b'3');
    client.assert_gone();
}

/// Blocks the only reactor while `send` runs, so that it handles all of that data in one round.
fn in_one_round(running: &Running, send: impl FnOnce()) {
    let mut busy = running.connect();
    busy.send(&[b"B0"]);
    running.service.wait_for(&served(b"B0"), 1);
    send();
    running.service.open(b'0');
    assert_eq!(busy.receive(), b"B0");
}

#[test]
fn a_brief_reply_does_not_wait_for_a_slow_connection() {
    let running = Running::start(NetConfig { reactors: Some(1), ..config() });
    let [mut first, mut brief, mut long] = [(); 3].map(|()| running.connect());
    [&mut first, &mut brief].into_iter().for_each(|client| client.echo(b"r"));
    long.echo(&[b'r'; 5000]);
    in_one_round(&running, || {
        first.send(&[b"r1"]);
        brief.send(&[b"r2"]);
        long.send(&[b"B1"]);
    });
    running.service.wait_for(&served(b"B1"), 1);
    // The kernel does not guarantee the order of readiness events.
    if !running.service.events().contains(&served(b"r2")) {
        running.service.open(b'1');
    }
    assert_eq!(brief.receive(), b"r2");
    running.service.open(b'1');
    assert_eq!([first.receive(), long.receive()], [b"r1", b"B1"]);
}

#[test]
fn delayed_replies_are_sent_before_their_connection_closes() {
    let running = Running::start(NetConfig { reactors: Some(1), ..config() });
    let mut clients = [(); 3].map(|()| running.connect());
    clients.iter_mut().for_each(|client| client.echo(b"r"));
    let [mut first, mut finishing, mut closed] = clients;
    in_one_round(&running, || {
        first.send(&[b"r0"]);
        finishing.send(&[b"r1"]);
        finishing.finish_sending();
        closed.send(&[b"r2", b"c"]);
    });
    assert_eq!([finishing.receive(), closed.receive()], [b"r1", b"r2"]);
    finishing.assert_finished();
    closed.assert_finished();
}
