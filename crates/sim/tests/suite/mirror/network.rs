//! Connections to the source that are half open or slow.

use std::time::Duration;

use milena_sim::LinkFault;

use super::operator::Command;
use super::{TOPIC, with_link};

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_slow_response_completes_and_a_silent_connection_is_replaced_after_ten_seconds() {
    with_link(|sim, link| {
        link.source.create_topic(sim, TOPIC, &[]);
        link.run(sim, Command::Create(&[]));
        link.await_copy(sim, TOPIC);
        for (fault, seconds) in [(LinkFault::Bandwidth(20), 25..28), (LinkFault::Cut, 9..15)] {
            let start = sim.elapsed();
            link.disturb(sim, fault);
            link.source.write_to(sim, TOPIC, 0, "a", 500_000);
            if matches!(fault, LinkFault::Cut) {
                sim.run_for(Duration::from_secs(1));
                sim.repair_links();
            }
            link.await_copy(sim, TOPIC);
            let waited = sim.elapsed() - start;
            assert!(seconds.contains(&waited.as_secs()), "{fault:?}: {waited:?}");
        }
    });
}
