//! A connection's turn is bounded.

use milena_net::{MAX_TURN_COST, NetConfig};

use crate::common::{Event, Running, config};

/// Pipelines `count` copies of `frame`. Returns how many are served before the frame of a connection that was waiting.
fn served_before_a_bystander(frame: &[u8], count: usize) -> usize {
    let running = Running::start(NetConfig { reactors: Some(1), ..config() });
    let (mut busy, mut bystander) = (running.connect(), running.connect());
    running.service.wait_for(&Event::Connected, 2);

    busy.send(&[vec![&b"B1"[..]], vec![frame; count]].concat());
    running.service.wait_for(&Event::Served(b"B1".to_vec()), 1);
    bystander.send(&[b"ping"]);
    running.service.open(b'1');

    assert_eq!(bystander.receive(), b"ping");
    assert_eq!(busy.receive(), b"B1");
    for _ in 0..count {
        assert_eq!(busy.receive(), frame);
    }

    let events = running.service.events();
    let earlier = events.iter().take_while(|event| **event != Event::Served(b"ping".to_vec()));
    earlier.filter(|event| **event == Event::Served(frame.to_vec())).count()
}

#[test]
fn a_connection_that_pipelines_thousands_of_frames_lets_the_others_go_first() {
    let served = served_before_a_bystander(b"o\0", 5 * MAX_TURN_COST);
    assert!(served <= 2 * MAX_TURN_COST + 1, "{served}");
}

#[test]
fn charges_end_a_turn_sooner() {
    let served = served_before_a_bystander(&[b'o', 128], 500);
    assert!(served <= 2 * MAX_TURN_COST / 128 + 1, "{served}");
}

#[test]
fn frames_that_the_service_takes_together_are_not_split() {
    let running = Running::start(config());
    let mut client = running.connect();
    client.send(&[&b"a"[..]; 256]);
    for _ in 0..256 {
        assert_eq!(client.receive(), b"a");
    }
    assert_eq!(running.service.events().iter().filter(|event| **event == Event::Called).count(), 1);
}
