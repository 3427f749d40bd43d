//! The way back when the stranded records are in the remote tier.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milena_client::admin::OffsetSpec;
use milena_io::{SimClock, SimDisk};
use milena_objects::MemoryStore;
use milena_remote::history::History;
use milena_remote::layout::{Layout, SegmentStore};
use milena_remote::rebuild::Search;
use milena_remote::relay::tail::{self, RelayedRecords};
use milena_remote::segment::TopicIdPartition;
use milena_remote::stranded::Cuts;
use milena_runtime::Env;
use milena_sim::{Simulation, run};
use milena_testkit::each_seed;
use milena_types::Offset;

use super::link::Link;
use super::operator::Command;
use super::rejoin::{fail_over, lose_power_during};
use super::site::{Site, cut_records};
use super::{TOPIC, await_value};
use crate::tiered;

/// Longer than `segment.ms`.
const ROLL: Duration = Duration::from_millis(500);

/// Where a restore of the bucket would end the topic's log.
fn restored_end(sim: &mut Simulation, site: &Site) -> i64 {
    let topics = site.admin(sim, async |admin| admin.list_topics().await.unwrap());
    let [topic_id, cluster] =
        [TOPIC, "__remote_log_metadata"].map(|name| topics.iter().find(|it| it.name == name).unwrap().id);
    let bucket = MemoryStore::default();
    for key in sim.store().keys() {
        bucket.insert(&key, sim.store().object(&key).unwrap());
    }

    sim.block_on(async move |_| {
        let env = Env::simulated(Arc::new(SimClock::new(0)), Arc::new(SimDisk::new(0)), 0);
        let store = SegmentStore::new(&env, Arc::new(bucket), Layout::default());
        let partition = TopicIdPartition { topic_id, partition: 0, topic: TOPIC.into() };
        let segments = Search::default().run(&store, &partition, |_| true).await.unwrap().segments;
        let cuts = Cuts::read(&store, &partition).await.unwrap();
        let newest = cuts.newest(&History::default(), &segments).unwrap();
        let state = newest.state(&store, &Vec::from_iter(&segments)).await.unwrap();

        let mut tail = RelayedRecords::after(Offset::ZERO, Some(state)).without(&cuts);
        let objects = tail::list(&store, cluster, ROLL).await.unwrap();
        tail::find(&store, objects, vec![((topic_id, 0), &mut tail)], ROLL, || {}).await.unwrap();
        tail.offsets().end.0
    })
}

/// The source takes `x`, `y` and `z` after the failover, and copies at least the first two to the store.
fn strand(sim: &mut Simulation, link: Link<'_>, keeps_local: bool) {
    let site = link.source;
    site.create_topic(sim, TOPIC, &tiered::CONFIGS[usize::from(keeps_local)..]);
    site.write(sim, TOPIC, "a");
    sim.run_for(ROLL);
    site.set_config(sim, TOPIC, "segment.ms", "3600000");
    site.write(sim, TOPIC, "b c");
    link.run(sim, Command::Create(&[]));
    // The cut is within a segment, or between two.
    let in_same_segment = sim.pick(&["x", "x", ""]);
    fail_over(sim, link, in_same_segment, "");

    site.set_config(sim, TOPIC, "segment.ms", "300");
    for word in &["x", "y", "z"][site.ends(sim, TOPIC)[0] as usize - 3..] {
        sim.run_for(ROLL);
        site.write(sim, TOPIC, word);
    }
    await_value(sim, |sim| site.offsets(sim, TOPIC, OffsetSpec::LatestTiered), |last| last.first() >= Some(&4));
    if !keeps_local {
        await_value(sim, |sim| site.offsets(sim, TOPIC, OffsetSpec::EarliestLocal), |first| first[0] >= 5);
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn stranded_remote_records_are_saved_and_stay_out_of_a_restore_despite_a_power_loss_at_any_step() {
    each_seed(4, |seed| {
        run(seed, |sim| {
            let size = if seed % 2 == 0 { 1 } else { 3 };
            let relay = sim.pick(&["", crate::relay::PROPERTIES]);
            let a = &Site::start(sim, 0, size, &[tiered::PROPERTIES, relay, "log.flush.interval.messages=1"].concat());
            let b = &Site::start(sim, 1, 1, "");
            let back = Link { source: b, target: a };
            strand(sim, back.reversed(), seed % 4 == 3);

            // The records before the cut must stay, also if the source can no longer supply them.
            b.delete_records(sim, TOPIC, 2).unwrap();
            back.run(sim, Command::Create(&[]));
            lose_power_during(sim, back, Command::RejoinKeeping(&[TOPIC]), 150);
            back.await_copy(sim, TOPIC);
            assert_eq!(a.words(sim, TOPIC), "a b c");

            let saved = BTreeSet::from_iter(a.nodes.iter().flat_map(|node| cut_records(sim, node, TOPIC, 0)));
            assert_eq!(Vec::from_iter(saved.iter().map(|(_, key)| key.as_str())), ["x", "y", "z"]);
            await_value(sim, |sim| restored_end(sim, a), |end| *end == 3);

            b.write(sim, TOPIC, "d e");
            back.await_copy(sim, TOPIC);
            a.restart(sim);
            back.run(sim, Command::Promote);
            a.write(sim, TOPIC, "f");
            assert_eq!(a.words(sim, TOPIC), "a b c d e f");
            // A sole replica reports any torn write as a loss if intact batches follow it.
            a.check_replicas_except(sim, (size == 1).then_some("recovery has cut the offsets"));
        });
    });
}
