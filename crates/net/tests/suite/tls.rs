//! TLS listeners, and the limits before authentication.

use std::io::{Read, Write};
use std::time::Duration;

use milena_net::NetConfig;

use crate::common::tls::{connect, start};
use crate::common::{Event, Running, TestService, config, framed, receive};

fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8).collect()
}

#[test]
fn frames_and_file_ranges_arrive_whole_through_a_full_socket() {
    let (content, mut file) = (pattern(200_000), tempfile::tempfile().unwrap());
    file.write_all(&content).unwrap();
    let running = start(NetConfig { send_buffer_bytes: Some(64 << 10), ..config() }, TestService::with_file(file));
    for (version, last) in [("TLSv1.2", b"l1"), ("TLSv1.3", b"l2")] {
        let mut client = connect(&running, version);
        for len in [0, 1, 16_380, 16_381, 262_140, 262_141, 3 << 20] {
            client.write_all(&framed(&pattern(len))).unwrap();
            assert!(receive(&mut client) == pattern(len), "{len}");
            assert_eq!(client.conn.refresh_traffic_keys().is_ok(), version == "TLSv1.3");
        }
        client.write_all(&[framed(b"f"), framed(b"F")].concat().repeat(25)).unwrap();
        client.write_all(&framed(last)).unwrap();
        client.conn.send_close_notify();
        client.flush().unwrap();
        for _ in 0..50 {
            assert!(receive(&mut client) == [b"<", &content[10..100_010], b">", &content[..5]].concat());
        }
        // The last response waits until the socket is empty, because a full one takes no close_notify.
        running.service.open(last[1]);
        assert_eq!(receive(&mut client), last);
        assert_eq!(client.read(&mut [0]).unwrap(), 0, "the server sends close_notify");
    }
}

#[test]
fn a_request_may_arrive_with_the_handshake_and_in_pieces_of_any_size() {
    let running = start(config(), TestService::default());
    for piece in [1, 7, usize::MAX] {
        let mut client = connect(&running, "TLSv1.3");
        client.conn.writer().write_all(&framed(b"ping")).unwrap();
        while client.conn.is_handshaking() || client.conn.wants_write() {
            let mut bytes = Vec::new();
            client.conn.write_tls(&mut bytes).unwrap();
            bytes.chunks(piece).for_each(|bytes| client.sock.write_all(bytes).unwrap());
            client.conn.read_tls(&mut client.sock).unwrap();
            client.conn.process_new_packets().unwrap();
        }
        assert_eq!(receive(&mut client), b"ping");
    }
}

#[test]
fn plaintext_and_damaged_records_get_an_alert_and_are_not_served() {
    let running = start(config(), TestService::default());
    let (mut plain, mut answer) = (running.connect(), Vec::new());
    plain.send(&[b"ping"]);
    plain.0.read_to_end(&mut answer).unwrap();
    assert_eq!((answer[0], answer.len(), running.service.events()), (0x15, 7, vec![]));

    let mut client = connect(&running, "TLSv1.3");
    client.flush().unwrap();
    running.service.wait_for(&Event::Connected, 1);
    client.sock.write_all(&[&[0x17, 3, 3, 0, 32][..], &[0; 32]].concat()).unwrap();
    assert!(client.read(&mut [0]).unwrap_err().to_string().contains("BadRecordMac"));
    assert_eq!(running.service.served(), 0);
}

#[test]
fn replication_is_read_at_the_memory_limit() {
    let running = start(NetConfig { max_receive_memory_bytes: 160_000, ..config() }, TestService::default());
    let (mut holder, held) = (connect(&running, "TLSv1.3"), [&b"m1"[..], &pattern(200_000)].concat());
    holder.write_all(&framed(&held)).unwrap();
    running.service.wait_for(&Event::Served(held), 1);
    let (mut replica, request) = (connect(&running, "TLSv1.3"), [&b"r!"[..], &pattern(4900)].concat());
    replica.write_all(&framed(&request).repeat(2)).unwrap();
    assert!(receive(&mut replica) == request && receive(&mut replica) == request);
}

#[test]
fn the_handshake_and_the_authentication_have_a_deadline() {
    let config = || NetConfig { authentication_timeout: Duration::from_millis(20), ..config() };
    let running = start(config(), TestService::default());
    running.connect().assert_gone();

    let (open, mut service) = (Running::start(config()), TestService::default());
    service.unauthenticated_frame_limit = Some(100);
    let (mut authenticated, running) = (open.connect(), Running::with(config(), service));
    running.connect().assert_gone();
    authenticated.echo(b"ping");
}

#[test]
fn unauthenticated_connections_share_little_memory_and_the_largest_is_closed() {
    let (mut service, authentication_timeout) = (TestService::default(), Duration::from_secs(600));
    service.unauthenticated_frame_limit = Some(2 << 20);
    let running = Running::with(NetConfig { reactors: Some(1), authentication_timeout, ..config() }, service);
    let [mut small, mut largest, _large] = [4_u32, 1_500_000, 1_000_000].map(|len| {
        let mut client = running.connect();
        client.send_raw(&len.to_be_bytes());
        client
    });
    largest.assert_gone();
    small.send_raw(b"ping");
    assert_eq!(small.receive(), b"ping");
}
