//! A series of reassignments that runs beside other faults. With three brokers a replica can move only at a lower
//! replication factor, so the series removes a replica, moves another, and ends with three again.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::TopicPartition;
use milena_client::admin::Admin;
use milena_io::Rng;
use milena_sim::{ClientHost, Simulation};
use tokio::time::sleep;

use crate::workload::{PARTITIONS, TOPICS, client};

const INTERNAL_TOPICS: [&str; 2] = ["__consumer_offsets", "__transaction_state"];
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn start(sim: &mut Simulation) -> ClientHost<()> {
    let name = format!("admin-{}", sim.random_below(u64::MAX));
    sim.spawn(&name, async |clients| {
        let (admin, mut rng) = (client(&clients).admin(), clients.fork_rng());
        // One partition of each topic.
        let topics = TOPICS.into_iter().chain(INTERNAL_TOPICS);
        let partitions: Vec<_> =
            topics.map(|topic| TopicPartition::new(topic, rng.below(PARTITIONS as u64) as i32)).collect();
        let first = rng.below(3) as i32;
        let [a, b, c] = [0, 1, 2].map(|step| 1 + (first + step) % 3);
        reassign(&admin, &partitions, Some(&[a, b])).await;
        await_completion(&admin).await;
        reassign(&admin, &partitions, Some(&[c, b])).await;
        if rng.below(3) == 0 {
            reassign(&admin, &partitions, None).await;
        }
        await_completion(&admin).await;
        reassign(&admin, &partitions, Some(&[b, a, c])).await;
        await_completion(&admin).await;
    })
}

/// `None` cancels. A partition may reject that because it has completed, and an internal topic may not exist yet.
async fn reassign(admin: &Admin, partitions: &[TopicPartition], target: Option<&[i32]>) {
    tracing::info!(?partitions, ?target, "reassigning");
    let targets: BTreeMap<_, _> = partitions.iter().map(|p| (p.clone(), target.map(<[i32]>::to_vec))).collect();
    while admin.alter_reassignments(&targets, true).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
}

async fn await_completion(admin: &Admin) {
    while !admin.list_reassignments().await.is_ok_and(|ongoing| ongoing.is_empty()) {
        sleep(POLL_INTERVAL).await;
    }
}
