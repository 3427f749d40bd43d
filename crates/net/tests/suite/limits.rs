//! Limits shared by connections: total count, count per address, memory and idle time.

use std::io::{ErrorKind, Read};
use std::time::{Duration, Instant};

use crate::common::{Client, Event, Running, TIMEOUT, bind, config, framed};
use milena_net::{ConnectionLimits, NetConfig};
use milena_testkit::wait::wait_until;

/// Waits until `count` connections are left.
fn wait_for_connections(running: &Running, count: usize) {
    wait_until(&format!("{count} connections"), || running.server.connections() == count);
}

#[test]
fn a_thousand_connections_are_served() {
    let running = Running::start(config());
    let mut clients: Vec<Client> = (0..1000).map(|_| running.connect()).collect();
    for client in &mut clients {
        client.send(&[b"r0", b"l1", b"r2"]);
    }
    for client in &mut clients {
        assert_eq!(client.receive(), b"r0");
    }
    running.service.wait_for(&Event::Served(b"r2".to_vec()), 1000);
    assert_eq!(running.server.connections(), 1000);
    for _ in 0..1000 {
        running.service.open(b'1');
    }
    for client in &mut clients {
        assert_eq!(client.receive(), b"l1");
        assert_eq!(client.receive(), b"r2");
    }
    drop(clients);
    wait_for_connections(&running, 0);
    running.service.wait_for(&Event::Disconnected, 1000);
}

#[test]
fn connections_from_one_address_are_limited() {
    let connections = ConnectionLimits { max_per_ip: 2, ..Default::default() };
    let running = Running::start(NetConfig { connections, ..config() });
    let mut first = running.connect();
    let mut second = running.connect();
    first.echo(b"r1");
    second.echo(b"r1");
    running.connect().assert_gone();
    drop(first);
    wait_for_connections(&running, 1);
    running.connect().echo(b"r2");
    second.echo(b"r2");
}

#[test]
fn an_address_may_have_a_limit_of_its_own() {
    let per_ip_overrides = std::collections::HashMap::from([([127, 0, 0, 1].into(), 1)]);
    let connections = ConnectionLimits { per_ip_overrides, ..Default::default() };
    let running = Running::start(NetConfig { connections, ..config() });
    let mut first = running.connect();
    first.echo(b"r1");
    running.connect().assert_gone();
    first.echo(b"r2");
}

#[test]
fn connections_beyond_the_limit_wait_until_another_ends() {
    let connections = ConnectionLimits { max: 1, ..Default::default() };
    let running = Running::start(NetConfig { connections, ..config() });
    let mut first = running.connect();
    first.echo(b"r1");
    let mut second = running.connect();
    second.send(&[b"r2"]);
    first.echo(b"r3");
    drop(first);
    assert_eq!(second.receive(), b"r2");
    let connections: Vec<_> = running.service.events().into_iter().filter(|event| *event != Event::Called).collect();
    let served = |frame: &[u8]| Event::Served(frame.to_vec());
    let one_after_the_other =
        [Event::Connected, served(b"r1"), served(b"r3"), Event::Disconnected, Event::Connected, served(b"r2")];
    assert_eq!(connections, one_after_the_other);
}

#[test]
fn raising_the_limit_admits_waiting_connections() {
    let connections = ConnectionLimits { max: 1, ..Default::default() };
    let bound = bind(NetConfig { connections, ..config() }).unwrap();
    let limits = bound.limits();
    let service = std::sync::Arc::new(crate::common::TestService::default());
    let running = Running { server: bound.start(std::sync::Arc::clone(&service)).unwrap(), service };
    let mut first = running.connect();
    first.echo(b"r1");
    let mut second = running.connect();
    second.send(&[b"r2"]);
    limits.limit(ConnectionLimits { max: 2, ..Default::default() });
    assert_eq!(second.receive(), b"r2");
    first.echo(b"r3");
}

#[test]
fn idle_connections_are_closed_even_with_a_pending_reply() {
    let running = Running::start(NetConfig { max_idle: Some(Duration::from_millis(40)), ..config() });
    let mut silent = running.connect();
    silent.assert_finished();
    let mut stalled = running.connect();
    stalled.send_raw(&framed(b"request")[..6]);
    stalled.assert_gone();
    let assert_closed = |frame: &[u8], rest: &[u8], is_half_closed| {
        let (mut client, served) = (running.connect(), running.service.served());
        client.send_raw(&[&framed(frame), rest].concat());
        if is_half_closed {
            // It may have been closed already.
            let _ = client.0.shutdown(std::net::Shutdown::Write);
        }
        match client.0.read(&mut [0]).map_err(|error| error.kind()) {
            // Bytes that arrive during the close cause a reset.
            Err(ErrorKind::ConnectionReset) => assert_eq!(running.service.served(), served),
            end => assert_eq!(end, Ok(0)),
        }
    };
    assert_closed(b"n", &framed(b"request")[..6], false);
    for request in [b"l1", b"h1"] {
        assert_closed(request, &[], false);
        assert_closed(request, &[], true);
    }
    for request in [b"l1", b"h1"] {
        let mut gone = running.connect();
        gone.send(&[request]);
        drop(gone);
    }
    wait_for_connections(&running, 0);
}

#[test]
fn at_the_memory_limit_only_frames_that_fit_their_buffer_are_read() {
    let running = Running::start(NetConfig { max_receive_memory_bytes: 100_000, ..config() });
    let mut holder = running.connect();
    let frame = framed(&[1; 200_000]);
    holder.send_raw(&[&framed(b"r1"), &frame[..150_000]].concat());
    assert_eq!(holder.receive(), b"r1");
    // The rest of the frame is read despite the memory limit, which unblocks the other clients.
    let mut others: Vec<Client> = (0..4).map(|_| running.connect()).collect();
    others.iter_mut().for_each(|other| other.send(&[b"r2"]));
    holder.send_raw(&frame[150_000..]);
    assert_eq!(holder.receive().len(), 200_000);
    for other in &mut others {
        assert_eq!(other.receive(), b"r2");
    }
}

/// A process with so little memory that one receive buffer exhausts it.
fn small_process() -> NetConfig {
    NetConfig { max_receive_memory_bytes: 100_000, may_overdraw: true, max_default_reactors: 1, ..config() }
}

#[test]
fn in_a_small_process_frames_larger_than_the_memory_limit_are_served_in_turn() {
    let running = Running::start(NetConfig { stalled_frame_timeout: Duration::from_secs(3600), ..small_process() });
    std::thread::scope(|scope| {
        for mut client in [(); 8].map(|()| running.connect()) {
            scope.spawn(move || client.echo(&vec![1; 2_000_000]));
        }
    });
}

#[test]
fn a_small_process_has_fewer_reactors_by_default() {
    let reactors = |reactors| bind(NetConfig { reactors, ..small_process() }).unwrap().reactors();
    assert_eq!([None, Some(3)].map(reactors), [1, 3]);
}

#[test]
fn at_the_memory_limit_a_stalled_frame_closes_its_connection() {
    let running = Running::start(NetConfig {
        max_receive_memory_bytes: 100_000,
        stalled_frame_timeout: Duration::from_millis(40),
        ..config()
    });
    let mut holder = running.connect();
    holder.send_raw(&[&framed(b"r1"), &framed(&[1; 200_000])[..150_000]].concat());
    assert_eq!(holder.receive(), b"r1");
    let mut other = running.connect();
    other.echo(b"r2");
    holder.assert_gone();
}

#[test]
fn at_the_memory_limit_a_trickling_frame_closes_its_connection() {
    let running = Running::start(NetConfig {
        max_receive_memory_bytes: 100_000,
        stalled_frame_timeout: Duration::from_millis(200),
        ..config()
    });
    let mut holder = running.connect();
    holder.send_raw(&[&framed(b"r1"), &framed(&[1; 200_000])[..150_000]].concat());
    assert_eq!(holder.receive(), b"r1");
    // Slow enough that the frame never completes, but often enough that the connection is never idle.
    let trickle = std::thread::spawn(move || {
        while holder.try_send_raw(&[1]) {
            std::thread::sleep(Duration::from_millis(10));
        }
    });
    // Too large for a reserve.
    running.connect().echo(&[b'r'; 5000]);
    trickle.join().unwrap();
}

#[test]
fn at_the_memory_limit_a_large_unread_reply_closes_its_connection() {
    let running = Running::start(NetConfig {
        max_receive_memory_bytes: 100_000,
        stalled_frame_timeout: Duration::from_millis(40),
        ..config()
    });
    let mut holders = [running.connect(), running.connect()];
    holders[0].send(&[b"b\x40"]);
    // The same reply, queued behind a deferred one.
    holders[1].send(&[b"l1", b"b\x40"]);
    running.service.wait_for(&Event::Served(b"b\x40".to_vec()), 2);
    // Other clients that need memory wait until it is freed.
    let (mut other, started) = (running.connect(), Instant::now());
    while running.server.connections() > 1 {
        assert!(started.elapsed() < TIMEOUT, "replies are kept for those who do not read them");
        other.echo(b"r1");
    }
    let mut reply = Vec::new();
    let _reset_or_end = holders[0].0.read_to_end(&mut reply);
    assert!(reply.len() < 64 << 20, "the whole reply came");
}

#[test]
fn a_connection_is_not_closed_for_waiting_for_memory() {
    let stalled = Duration::from_millis(200);
    let running =
        Running::start(NetConfig { max_receive_memory_bytes: 100_000, stalled_frame_timeout: stalled, ..config() });
    let mut other = running.connect();
    let frame = framed(b"r1");
    other.send_raw(&frame[..5]);
    std::thread::sleep(2 * stalled);
    let mut holder = running.connect();
    holder.send(&[b"b\x10"]);
    running.service.wait_for(&Event::Served(b"b\x10".to_vec()), 1);
    std::thread::sleep(stalled / 2);
    other.send_raw(&frame[5..]);
    assert_eq!(other.receive(), b"r1");
}

#[test]
fn if_all_connections_wait_for_memory_those_with_small_claims_stay_open() {
    let stalled_frame_timeout = Duration::from_millis(500);
    let limits = NetConfig { reactors: Some(1), max_receive_memory_bytes: 100_000, stalled_frame_timeout, ..config() };
    let running = Running::start(limits);
    let (short, long) = (framed(b"r1"), framed(&[1; 300_000]));
    let mut others = [(); 3].map(|()| running.connect());
    for other in &mut others {
        other.send_raw(&[&short, &short[..3]].concat());
        assert_eq!(other.receive(), b"r1");
    }
    // The reactor sees the rest of their frames after memory runs short and before its next sweep.
    let mut holder = running.connect();
    holder.send_raw(&[&framed(b"B0"), &long[..20_000]].concat());
    running.service.wait_for(&Event::Served(b"B0".to_vec()), 1);
    others.iter_mut().for_each(|other| other.send_raw(&short[3..]));
    // The holder starts waiting for memory when more of its frame arrives.
    holder.send_raw(&long[20_000..20_001]);
    running.service.open(b'0');
    assert_eq!(holder.receive(), b"B0");
    assert_eq!(others.map(|mut other| other.receive()), [b"r1"; 3]);
    holder.assert_gone();
}

#[test]
fn pending_requests_count_against_the_memory_limit() {
    let stalled_frame_timeout = Duration::from_secs(3600);
    let running = Running::start(NetConfig { max_receive_memory_bytes: 100_000, stalled_frame_timeout, ..config() });
    let mut holder = running.connect();
    let frame = [&b"m1"[..], &[1; 150_000]].concat();
    holder.send(&[&frame]);
    running.service.wait_for(&Event::Served(frame), 1);
    let mut other = running.connect();
    other.send(&[b"r2"]);
    running.service.open(b'1');
    assert_eq!((holder.receive(), other.receive()), (b"released".to_vec(), b"r2".to_vec()));
    let events = running.service.events();
    let place = |event: &Event| events.iter().position(|other| other == event).unwrap();
    assert!(place(&Event::Released) < place(&Event::Served(b"r2".to_vec())), "{events:?}");
}
