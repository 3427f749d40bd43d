//! A connection's turn is bounded, and a long one shows in the metrics.

use std::sync::Arc;
use std::time::{Duration, Instant};

use milena_metrics::Exposition;
use milena_net::{BoundServer, MAX_TURN_COST, NetConfig};
use milena_runtime::Env;
use milena_testkit::wait::{arm_watchdog, wait_until};

use crate::common::{Event, Running, TestService, config};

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

#[test]
fn a_stall_between_two_sweeps_is_in_the_histogram_of_delays() {
    arm_watchdog();

    let env = Env::real();
    let bound = BoundServer::bind(NetConfig { reactors: Some(1), ..config() }, &env).unwrap();
    bound.report_load();
    let service = Arc::<TestService>::default();
    let running = Running { server: bound.start(Arc::clone(&service)).unwrap(), service };

    // The number of all delays, and of those below 131 ms.
    let counts = || {
        let mut out = Exposition::new(Instant::now());
        env.metrics().collect(&mut out);
        let text = out.finish();
        ["count", r#"bucket{le="0.131072"}"#].map(|series| {
            let prefix = format!("milena_reactor_delay_seconds_{series} ");
            text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse::<u64>().unwrap()
        })
    };
    wait_until("the first sweep", || counts()[0] > 0);

    running.connect().send(&[b"B1"]);
    running.service.wait_for(&Event::Served(b"B1".to_vec()), 1);
    std::thread::sleep(Duration::from_millis(200));
    running.service.open(b'1');
    wait_until("a long delay", || matches!(counts(), [all, short] if all > short));
}
