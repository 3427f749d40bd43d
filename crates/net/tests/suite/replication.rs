//! Clients cannot keep other brokers out, neither by memory nor by connections, and not each other by memory.

use std::time::Duration;

use milena_net::{ConnectionLimits, ListenerConfig, NetConfig};

use crate::common::{Client, Event, Running, config, framed, listener};

fn frame(head: &[u8], len: usize) -> Vec<u8> {
    [head, &vec![1; len - head.len()]].concat()
}

/// One reactor, a reserve of 20,000 bytes for frames of up to 5,000, and no timeout that would free memory.
fn start() -> Running {
    let stalled_frame_timeout = Duration::from_secs(3600);
    Running::start(NetConfig {
        reactors: Some(1),
        max_receive_memory_bytes: 160_000,
        stalled_frame_timeout,
        ..config()
    })
}

/// Sends a request that is served and then keeps its memory, and returns its connection.
fn hold(running: &Running, frame: &[u8], count: usize) -> Client {
    let mut holder = running.connect();
    holder.send(&[frame]);
    running.service.wait_for(&Event::Served(frame.to_vec()), count);
    holder
}

/// Lets the reactor read whatever it is going to read of the frames sent so far.
fn settle(peer: &mut Client) {
    (0..10).for_each(|_| peer.echo(b"r! settle"));
}

#[test]
fn a_broker_is_served_while_clients_hold_all_memory_and_they_are_not() {
    // A request that waits for followers, and a reply that is not read.
    for held in [frame(b"m1", 200_000), b"b\x40".to_vec()] {
        let running = start();
        let mut earlier = running.connect();
        earlier.echo(b"r! before");
        let holder = hold(&running, &held, 1);
        let (mut client, mut later) = (running.connect(), running.connect());
        let oversized = frame(b"r!", 6000);
        client.send(&[b"r2 waits"]);
        later.send(&[b"r! first", &frame(b"r!", 4900), &oversized]);
        assert_eq!((later.receive(), later.receive().len()), (b"r! first".to_vec(), 4900));
        framed(b"r! in pieces").iter().for_each(|byte| earlier.send_raw(&[*byte]));
        assert_eq!(earlier.receive(), b"r! in pieces");
        // More than the reserve in total.
        (0..10).for_each(|_| earlier.echo(&frame(b"r!", 4900)));
        let events = running.service.events();
        assert!([b"r2 waits".to_vec(), oversized.clone()].map(Event::Served).iter().all(|not| !events.contains(not)));
        running.service.open(b'1');
        drop(holder);
        assert_eq!((client.receive(), later.receive()), (b"r2 waits".to_vec(), oversized));
    }
}

#[test]
fn a_client_gets_nothing_served_behind_a_request_that_uses_the_reserve() {
    let running = start();
    let _holder = hold(&running, &frame(b"m1", 200_000), 1);
    let mut client = running.connect();
    client.send(&[b"r! passes", b"r2"]);
    assert_eq!(client.receive(), b"r! passes");
    settle(&mut running.connect());
    assert!(!running.service.events().contains(&Event::Served(b"r2".to_vec())));
    running.service.open(b'1');
    assert_eq!(client.receive(), b"r2");
}

#[test]
fn the_reserve_is_bounded_and_small_requests_pass_even_then() {
    let running = start();
    let _holder = hold(&running, &frame(b"m1", 200_000), 1);
    let (parked, next) = (frame(b"l!", 4996), frame(b"r!", 4996));
    let _parked: Vec<Client> = (1..=4).map(|count| hold(&running, &parked, count)).collect();
    let mut waiting = running.connect();
    waiting.send(&[&next]);
    settle(&mut running.connect());
    assert!(!running.service.events().contains(&Event::Served(next.clone())));
    running.service.open(b'!');
    assert_eq!(waiting.receive(), next);
}

#[test]
fn the_inter_broker_listener_accepts_while_clients_hold_all_connections() {
    let running = Running::start(NetConfig {
        listeners: vec![listener(), ListenerConfig { name: "BROKERS".into(), ..listener() }],
        inter_broker_listener: Some("BROKERS".into()),
        connections: ConnectionLimits { max: 1, ..ConnectionLimits::default() },
        ..config()
    });
    let mut client = running.connect();
    client.echo(b"r1");
    let mut waiting = running.connect();
    waiting.send(&[b"r2"]);
    let mut broker = Client::connect(running.server.local_addrs()[1].1);
    settle(&mut broker);
    assert_eq!(running.server.connections(), 2);
    drop((client, broker));
    assert_eq!(waiting.receive(), b"r2");
}

#[test]
fn connections_get_memory_in_the_order_in_which_they_began_to_wait() {
    let running = start();
    let mut clients = [(); 4].map(|()| running.connect());
    clients.iter_mut().for_each(|client| client.echo(b"r0"));
    let _holder = hold(&running, &frame(b"m1", 200_000), 1);
    let order = [3, 1, 2, 0];
    let requests = order.map(|index| format!("r waiter {index}").into_bytes());
    for (index, request) in order.into_iter().zip(&requests) {
        clients[index].send(&[request]);
        settle(&mut running.connect());
    }
    running.service.open(b'1');
    assert_eq!(order.map(|index| clients[index].receive()), requests);
    let expected = requests.map(Event::Served);
    assert_eq!(Vec::from_iter(running.service.events().into_iter().filter(|it| expected.contains(it))), expected);
}

#[test]
fn a_new_client_is_served_while_large_frames_wait_for_memory() {
    let running = Running::start(NetConfig { max_receive_memory_bytes: 2_000_000, ..config() });
    // No timeout frees the memory of a pending request. A larger one could reach the limit before it is complete.
    let _holder = hold(&running, &frame(b"m1", 2_000_001), 1);
    let mut slow = [(); 64].map(|()| running.connect());
    slow.iter_mut().for_each(|slow| slow.send_raw(&framed(&frame(b"r", 100_000))[..100]));
    let mut client = running.connect();
    // More than the reserve in total.
    (0..50).for_each(|_| client.echo(&frame(b"r", 7000)));
}
