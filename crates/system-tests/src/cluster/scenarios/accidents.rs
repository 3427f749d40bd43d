//! Accidents that a cluster must recover from. Most hit node 1, so a Kafka broker belongs on node 3. A cluster of only
//! Milena nodes keeps every record that one replica has. With a Kafka node, it keeps those that Kafka guarantees.

mod crashes;
mod damage;
mod ledger;
mod metadata;
mod outages;
mod takeover;

use anyhow::Result;
use milena_testkit::cluster::Quorum;

use super::stage::Stage;
use super::{Group, Scenario};

/// The name that selects all of these scenarios that fit the cluster.
pub(crate) const ACCIDENTS: &str = "accidents";

const fn scenario(name: &'static str, run: fn(&mut Stage) -> Result<String>) -> Scenario {
    Scenario { name, run }
}

/// The emptied voter is first and Kafka's takeover last, so that Kafka starts on the result of every repair.
pub(super) const GROUPS: &[Group] = &[
    Group {
        needs: "a static quorum of three combined nodes",
        fits: |plan| plan.shape() == (0, 3) && plan.layout.quorum == Quorum::Static,
        scenarios: &[scenario("emptied-voter", metadata::emptied_voter)],
    },
    Group {
        needs: "three brokers",
        fits: |plan| matches!(plan.shape(), (_, 3)),
        scenarios: &[
            scenario("short-returns-last", |stage| crashes::short_replica(stage, &[2, 3])),
            scenario("short-returns-first", |stage| crashes::short_replica(stage, &[1, 2])),
            scenario("two-return", crashes::two_return),
            scenario("power-loss", crashes::power_loss),
            scenario("recover-command", crashes::recover_command),
            scenario("node-gone", crashes::node_gone),
            scenario("flipped-bit", damage::flipped_bit),
            scenario("scrubber", damage::scrubber),
            scenario("lost-segment", damage::lost_segment),
            scenario("deleted-key", damage::deleted_key),
        ],
    },
    Group {
        needs: "a broker",
        fits: |plan| matches!(plan.shape(), (_, 1..)),
        scenarios: &[scenario("few-replicas", crashes::few_replicas)],
    },
    // Whoever can create namespaces can also trace a node and mount a disk.
    Group {
        needs: "three brokers and one controller-only node, in namespaces",
        fits: |plan| plan.shape() == (1, 3) && plan.network.is_some(),
        scenarios: &[
            scenario("full-disk", outages::full_disk),
            scenario("hung-write", outages::hung_write),
            scenario("unreachable-leader", outages::unreachable_leader),
        ],
    },
    Group {
        needs: "three combined nodes",
        fits: |plan| plan.shape() == (0, 3),
        scenarios: &[scenario("damaged-metadata", metadata::damaged_log)],
    },
    Group {
        needs: "a broker",
        fits: |plan| matches!(plan.shape(), (_, 1..)),
        scenarios: &[scenario("takeover", takeover::repaired_directories)],
    },
    Group {
        needs: "three combined Milena nodes",
        fits: |plan| plan.shape() == (0, 3) && plan.layout.is_all_milena(),
        scenarios: &[scenario("waiting-takeover", takeover::waiting_election)],
    },
];
