//! `cluster heal` leaves a lost broker the replicas that a repair needs.

use super::*;
use crate::healing::Healer;

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_last_intact_copy_on_a_lost_broker_repairs_the_others_when_it_returns() {
    // Without the scrubber, only the move finds the damage.
    for settings in ["", NO_SCRUBBER] {
        run(0, |sim| {
            Topology::new(5, 4, 1, Quorum::Static)
                .start(sim, &format!("log.dirs=/data\nlog.roll.ms=1000\nlog.retention.ms=-1\n{settings}"));
            sim.block_on(async |clients| {
                let topic = NewTopic { assignments: vec![vec![1, 2, 3]], ..NewTopic::named("t") };
                client(&clients).admin().create_topics(vec![topic], false).await.unwrap();
            });
            write(sim, 0..16, |offset| (offset, true));
            let original = batches(sim, NODES[0]);

            sim.stop_node(NODES[2]);
            flip(sim, NODES[0], 3, RECORD);
            flip(sim, NODES[1], 3, RECORD);
            let healer = Healer::start(sim, Duration::from_secs(20));
            healer.await_line(sim, "t-0 must wait: the broker that would leave may have the only intact copy");

            sim.start_node(NODES[2]);
            await_repairs(sim);
            for node in NODES {
                assert!(batches(sim, node) == original, "{node}");
            }
        });
    }
}
