//! Writes go on while the store is slow, down or wrong.

use super::*;

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn writes_go_directly_while_the_store_fails_and_return_to_it() {
    let spoiled = Faults { spoiled_percent: 100, ..Faults::default() };
    let of_leader = (&[Route::UploadFailed][..], "uploads fail on broker 1:");
    let of_follower = (&[Route::DownloadFailed, Route::Store][..], "downloads fail on broker 2:");
    for (brokers, faults, seconds, (routes, problem)) in [
        (0..3, Faults::hang(), 55, of_leader),
        (0..3, Faults::outage(), 10, of_leader),
        (0..3, Faults::delay(2 * SECOND), 10, of_leader),
        (1..2, Faults::hang(), 20, of_follower),
        (1..2, spoiled, 20, of_follower),
    ] {
        with_topic("", |zones| {
            zones.create("direct", &[[1, 2, 3]], &[("milena.relay.enable", "false")]);
            let [relayed, direct] = [TOPIC, "direct"].map(|topic| zones.write(topic, 1, "all"));
            let start = Instant::now();
            zones.disturb_store(&zones.brokers[brokers.clone()], &faults);
            zones.sim.run_for(5 * SECOND);
            zones.expect_routes(seconds, routes);
            if brokers.start == 0 {
                assert!(relayed.latencies(start + 5 * SECOND).1 < SECOND / 20, "{faults:?}");
            }
            let obstacles = zones.reports().obstacles();
            assert!(obstacles.len() == 1 && obstacles[0].0.contains(problem), "{obstacles:?}");
            zones.disturb_store(zones.brokers, &Faults::delay(STORE_DELAY));
            zones.sim.run_for(20 * SECOND);
            zones.expect_routes(2, &[Route::Store]);
            assert_eq!(zones.reports().obstacles(), []);
            zones.check_log(&relayed);
            let highest = [relayed, direct].map(|writer| writer.latencies(start).1.as_millis());
            assert!(highest[0] < 2500 && highest[1] < 50, "{faults:?}: {highest:?}");
            zones.watcher.check_no_false_alarm(start, None);
        });
    }
}

/// Every second record is spoiled for one follower, so no pause begins.
#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn each_download_with_wrong_bytes_is_replaced_by_one_direct_fetch() {
    with_topic("", |zones| {
        for spoiled_percent in [100, 0].repeat(12) {
            zones.disturb_store(&[node(2)], &Faults { spoiled_percent, ..Faults::default() });
            zones.sim.block_on(async |clients| {
                let producer = clients.build(Client::builder()).producer().build().unwrap();
                producer.send(&Record::to(TOPIC).value("value")).await.unwrap().await.unwrap();
            });
            zones.sim.run_for(SECOND);
        }
        assert_eq!(zones.sim.store().requests(Operation::GetTransient), 48);
        let traffic = zones.reports().traffic(TOPIC).unwrap();
        assert_eq!(4 * traffic.of(Route::DownloadFailed), traffic.of(Route::Store));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_batch_that_exceeds_the_buffer_goes_directly() {
    with_topic("milena.relay.buffer.bytes=16777216\nmessage.max.bytes=20000000", |zones| {
        zones.sim.block_on(async |clients| {
            let producer = clients.build(Client::builder()).producer().set("max.request.size", "20000000");
            let producer = producer.unwrap().build().unwrap();
            for mib in [17, 5] {
                producer.send(&Record::to(TOPIC).value(&vec![0; mib << 20])).await.unwrap().await.unwrap();
            }
        });
        let traffic = zones.reports().traffic(TOPIC).unwrap();
        assert_eq!([Route::UploadFailed, Route::Store].map(|route| traffic.of(route) >> 20), [2 * 17, 2 * 5]);
    });
}
