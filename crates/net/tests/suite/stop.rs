//! Starting and stopping.

use std::io::Read;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{Client, Event, Running, TIMEOUT, TestService, bind, config, listener};
use milena_net::{ListenerConfig, NetConfig, NetError};
use milena_runtime::block_on;

#[test]
fn requests_in_flight_finish_and_idle_connections_end_at_once() {
    let running = Running::start(config());
    let (mut idle, mut busy) = (running.connect(), running.connect());
    idle.echo(b"r0");
    busy.send(&[b"l1", b"h2", b"r3"]);
    running.service.wait_for(&Event::Served(b"h2".to_vec()), 1);
    let (address, service) = (running.address(), Arc::clone(&running.service));
    let stopping = std::thread::spawn(move || block_on(|| running.server.shutdown(TIMEOUT)));
    idle.assert_finished();
    // The connection is either never accepted or refused.
    if let Ok(mut late) = TcpStream::connect(address) {
        late.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert!(!matches!(late.read(&mut [0]), Ok(1..)));
    }
    service.open(b'2');
    service.open(b'1');
    for reply in ["l1", "h2", "r3"] {
        assert_eq!(busy.receive(), reply.as_bytes());
    }
    busy.assert_finished();
    stopping.join().unwrap();
    assert_eq!(service.events().iter().filter(|event| **event == Event::Disconnected).count(), 2);
}

#[test]
fn a_sweep_during_the_shutdown_keeps_requests_in_flight() {
    let stalled_frame_timeout = Duration::from_millis(40);
    let running = Running::start(NetConfig { reactors: Some(1), stalled_frame_timeout, ..config() });
    let (mut idle, mut busy) = (running.connect(), running.connect());
    idle.echo(b"r0");
    busy.send(&[b"l1"]);
    running.service.wait_for(&Event::Served(b"l1".to_vec()), 1);
    let stopping = std::thread::spawn(move || block_on(|| running.server.shutdown(TIMEOUT)));
    idle.assert_finished();
    // The reactor sweeps several times per timeout.
    std::thread::sleep(5 * stalled_frame_timeout);
    running.service.open(b'1');
    assert_eq!(busy.receive(), b"l1");
    stopping.join().unwrap();
}

#[test]
fn requests_in_flight_are_dropped_after_the_timeout() {
    let running = Running::start(config());
    let mut busy = running.connect();
    busy.send(&[b"l1"]);
    running.service.wait_for(&Event::Served(b"l1".to_vec()), 1);
    let Running { server, service } = running;
    block_on(|| server.shutdown(Duration::ZERO));
    busy.assert_gone();
    assert!(service.events().contains(&Event::Disconnected));
    assert_eq!(Arc::strong_count(&service), 1, "nothing of the server is left");
}

#[test]
fn a_port_in_use_is_named() {
    let running = Running::start(config());
    let taken = ListenerConfig { port: running.address().port(), ..listener() };
    let result = bind(NetConfig { listeners: vec![listener(), taken], ..config() });
    let Err(error @ NetError::AddressInUse { address, .. }) = result else { panic!("it was bound twice") };
    assert_eq!(address, running.address());
    assert!(error.to_string().contains(&address.to_string()), "{error}");
}

#[test]
fn a_host_without_an_address_is_named() {
    let result =
        bind(NetConfig { listeners: vec![ListenerConfig { host: "no such host".into(), ..listener() }], ..config() });
    let Err(error @ NetError::Resolve { .. }) = result else { panic!("it has an address") };
    assert!(error.to_string().contains("no such host"), "{error}");
}

#[test]
fn an_empty_host_is_every_interface_and_peers_have_plain_ipv4_addresses() {
    let every = ListenerConfig { host: String::new(), name: "EVERY".into(), ..listener() };
    let bound = bind(NetConfig { listeners: vec![listener(), every], ..config() }).unwrap();
    let addresses = bound.local_addrs();
    assert_eq!(addresses.iter().map(|(name, _)| &**name).collect::<Vec<_>>(), ["PLAINTEXT", "EVERY"]);
    let service = Arc::new(TestService::default());
    let server = bound.start(Arc::clone(&service)).unwrap();
    let mut client = Client::connect(([127, 0, 0, 1], addresses[1].1.port()).into());
    client.echo(b"r1");
    assert_eq!(service.peers()[0].remote, client.0.local_addr().unwrap());
    assert_eq!(service.peers()[0].local, client.0.peer_addr().unwrap());
    assert_eq!(&*service.peers()[0].listener, "EVERY");
    drop(server);
    client.assert_finished();
}

#[test]
fn connections_can_be_refused_until_the_start() {
    let bound = bind(NetConfig { refuse_until_started: true, ..config() }).unwrap();
    let address = bound.local_addrs()[0].1;
    assert_eq!(TcpStream::connect(address).unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
    let _server = bound.start(Arc::new(TestService::default())).unwrap();
    Client::connect(address).echo(b"r1");
}
