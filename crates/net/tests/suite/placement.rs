//! Connections share a reactor, and move when it is busy.

use std::io::{Read, Write};
use std::time::Duration;

use milena_net::NetConfig;

use crate::common::{Event, Running, TestService, config, framed, receive, tls};

/// Any measured load spreads the connections, and none gathers them.
fn eager() -> NetConfig {
    NetConfig { spread_load: Some(0.0), ..config() }
}

fn thread_of(client: &mut (impl Read + Write)) -> String {
    client.write_all(&framed(b"@")).unwrap();
    String::from_utf8(receive(client)).unwrap()
}

/// Keeps the reactor of `client` busy for long enough that it measures its load.
fn overload(running: &Running, client: &mut (impl Read + Write)) {
    client.write_all(&framed(b"B9")).unwrap();
    running.service.wait_for(&Event::Served(b"B9".to_vec()), 1);
    std::thread::sleep(Duration::from_millis(60));
    running.service.open(b'9');
    assert_eq!(receive(client), b"B9");
    assert_eq!(thread_of(client), "reactor-0");
}

#[test]
fn connections_share_one_thread_below_the_threshold() {
    let running = Running::start(NetConfig { spread_load: Some(f64::INFINITY), ..config() });
    let mut clients = [(); 4].map(|()| running.connect().0);
    overload(&running, &mut clients[0]);
    assert_eq!(clients.each_mut().map(thread_of), ["reactor-0"; 4]);
}

/// Moves `second` while it has a deferred reply, a ready one behind it, and half a request.
fn assert_moves<C: Read + Write>(running: &Running, [mut first, mut second]: [C; 2]) {
    let long = framed(&vec![b'z'; 40_000]);
    second.write_all(&[&framed(b"l1"), &framed(b"ready"), &long[..30_000]].concat()).unwrap();
    running.service.wait_for(&Event::Served(b"ready".to_vec()), 1);
    overload(running, &mut first);
    second.write_all(&[&long[30_000..], &framed(b"l2"), &framed(b"@")].concat()).unwrap();
    running.service.open(b'1');
    running.service.open(b'2');
    for expected in [b"l1".as_slice(), b"ready", &long[4..], b"l2", b"reactor-1"] {
        assert!(receive(&mut second) == expected, "expected {} bytes", expected.len());
    }
    let events = running.service.events();
    // On a slow machine, the reactor counts as busy before it accepts the connection.
    let began_there = running.service.peers().iter().any(|peer| peer.reactor == 1);
    assert_eq!(events.contains(&Event::Moved(1)), !began_there);
    assert!(!events.contains(&Event::Disconnected));
    assert_eq!(running.server.connections(), 2);

    // The socket no longer depends on the first reactor.
    first.write_all(&framed(b"B8")).unwrap();
    running.service.wait_for(&Event::Served(b"B8".to_vec()), 1);
    assert_eq!(thread_of(&mut second), "reactor-1");
    drop(second);
    running.service.wait_for(&Event::Disconnected, 1);
    running.service.open(b'8');
}

#[test]
fn a_pipelining_connection_leaves_a_busy_reactor_and_loses_nothing() {
    let running = Running::start(eager());
    let clients = [(); 2].map(|()| running.connect().0);
    assert_moves(&running, clients);
}

#[test]
fn a_tls_connection_moves_too() {
    let running = tls::start(eager(), TestService::default());
    let clients = [(); 2].map(|()| tls::connect(&running, "TLSv1.3"));
    assert_moves(&running, clients);
}

#[test]
fn new_connections_avoid_a_busy_reactor() {
    let running = Running::start(eager());
    overload(&running, &mut running.connect().0);
    assert_eq!(thread_of(&mut running.connect().0), "reactor-1");
    assert!(!running.service.events().contains(&Event::Moved(1)));
}

#[test]
fn a_connection_stays_until_it_has_authenticated() {
    let mut service = TestService::default();
    service.unauthenticated_frame_limit = Some(100);
    let running = Running::with(eager(), service);
    let mut first = running.connect().0;
    let mut second = running.connect().0;
    let before = thread_of(&mut second);
    overload(&running, &mut first);
    assert_eq!(thread_of(&mut second), before);
}
