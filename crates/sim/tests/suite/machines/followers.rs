//! A silent or slow follower leaves the ISR early, if that can spare it.

use milena_client::TopicPartition;
use milena_client::admin::CommittedOffset;
use milena_objects::Faults;

use super::*;
use crate::cluster::NO_SYNCS;

/// Leaves only the leaders' part of fast failover.
const LONG_SESSION: &str = "broker.session.timeout.ms=60000\n";

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_silent_follower_pauses_writes_for_two_seconds_or_four_if_it_was_the_controller() {
    for silence in SILENCES {
        // The positions of the leader, the silent follower and the other one.
        for (roles, limit) in [([0, 1, 2], 2), ([2, 1, 0], 2), ([0, 2, 1], 4)] {
            on_three("", |cluster| {
                let replicas = roles.map(|position| cluster.brokers::<3>()[position]);
                cluster.create("t", &replicas);
                let writes = cluster.write("t", Acks::All);
                cluster.silence(replicas[1], silence);
                let pause = writes.longest_pause(cluster.sim, 5 * SECOND);
                assert!(pause <= limit * SECOND, "{silence:?}, {roles:?}: {pause:?}");
            });
        }
    }
}

#[test]
fn transactions_and_offset_commits_pause_no_longer_than_writes() {
    on_three(
        &format!("{LONG_SESSION}offsets.topic.num.partitions=1\ntransaction.state.log.num.partitions=1"),
        |cluster| {
            let [leader, silent, controller] = cluster.brokers();
            cluster.create("t", &[leader, silent, controller]);
            cluster.create("__consumer_offsets", &[leader, silent, controller]);
            cluster.create("__transaction_state", &[controller, silent, leader]);
            let rounds = Acknowledged::default();
            let shared = rounds.clone();
            cluster.sim.spawn("application", async move |clients| {
                let client = clients.build(Client::builder());
                let producer = client.producer().transactional_id("a").build().unwrap();
                let mut consumer = client.consumer().group_id("a").auto_commit(false).build().unwrap();
                let round = async |_| {
                    let transaction = producer.begin().await.unwrap();
                    transaction.send(&Record::to("t").value("value")).await.unwrap();
                    transaction.commit().await.unwrap();
                    consumer.commit_offsets(&[(TopicPartition::new("t", 0), CommittedOffset::at(0))]).await.unwrap();
                };
                shared.repeat(round).await;
            });
            cluster.sim.run_until("a round succeeds", |_| rounds.count() > 0);
            cluster.silence(silent, Silence::Suspended);
            let pause = rounds.longest_pause(cluster.sim, 5 * SECOND);
            assert!(pause <= 2 * SECOND, "{pause:?}");
        },
    );
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_limping_follower_stays_out_until_it_is_well() {
    for position in [1, 2] {
        on_three("", |cluster| {
            let brokers = cluster.brokers::<3>();
            cluster.create("t", &brokers);
            let writes = cluster.write("t", Acks::All);
            cluster.sim.set_limp(brokers[position], Some(LIMP));
            cluster.sim.run_for(15 * SECOND);
            assert!(writes.longest_pause(cluster.sim, 25 * SECOND) < SECOND / 5);
            assert!((9 * SECOND..13 * SECOND).contains(&cluster.heal(brokers[position])));
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_follower_stays_out_twice_as_long_the_second_time_unless_it_has_restarted() {
    on_three(LONG_SESSION, |cluster| {
        let brokers @ [leader, sick, _] = cluster.brokers();
        cluster.create("t", &brokers);
        cluster.write("t", Acks::All);
        for (restarts, seconds) in [(false, 10), (false, 20), (true, 0)] {
            cluster.silence(sick, Silence::Suspended);
            cluster.time_until(leader, "t", |it| it.isr.len() == 2);
            if restarts {
                cluster.sim.crash_node_now(sick, Crash::Kill);
            }
            let took = cluster.heal(sick);
            assert!((seconds..seconds + 2).contains(&took.as_secs()), "{took:?}");
        }
    });
}

#[test]
fn an_excluded_follower_returns_at_once_when_it_is_needed() {
    on(
        Topology::new(4, 3, 1, Quorum::Static),
        |_| String::new(),
        |cluster| {
            let brokers @ [leader, sick, other] = cluster.brokers();
            cluster.create("t", &brokers);
            let writes = cluster.write("t", Acks::All);
            cluster.sim.set_limp(sick, Some(LIMP));
            cluster.time_until(leader, "t", |it| it.isr.len() == 2);
            cluster.sim.crash_node_now(other, Crash::Kill);
            assert!(writes.longest_pause(cluster.sim, 5 * SECOND) < 4 * SECOND);
        },
    );
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_silent_follower_stays_if_the_isr_needs_it_or_the_operator_wants_that() {
    for (replicas, racks, setting, stays) in [
        (3, "abb", "", false),
        (3, "aaa", "", false),
        (3, "abc", "", false),
        (3, "aba", "", true),
        (3, "abc", "min.insync.replicas=3", true),
        (2, "abc", "min.insync.replicas=1", true),
        (3, "abc", "replica.lag.time.max.ms=30001", true),
        (3, "abc", "milena.fast.failover.enable=false", true),
    ] {
        let properties = |node| {
            format!("{LONG_SESSION}{setting}\nbroker.rack={}", racks.chars().nth(id(node) as usize - 1).unwrap_or('z'))
        };
        on(Topology::new(4, 3, 1, Quorum::Static), properties, |cluster| {
            let brokers @ [leader, silent, _] = cluster.brokers();
            cluster.create("t", &brokers[..replicas]);
            cluster.write("t", Acks::All);
            cluster.silence(silent, Silence::Suspended);
            cluster.sim.run_for(8 * SECOND);
            assert_eq!(cluster.watcher.partition(leader, "t").isr.contains(&id(silent)), stays, "{racks}, {setting}");
        });
    }
}

/// The direct fetcher has no partition of this leader, and the store takes 0.1 s for each request.
fn with_relay(overrides: &str, test: impl Fn(&mut Machines<'_>, [Node; 3], Acknowledged) + Sync) {
    let properties = format!(
        "{LONG_SESSION}{}{}rlmm.config.remote.log.metadata.topic.replication.factor=1\n{overrides}",
        crate::tiered::PROPERTIES,
        crate::relay::PROPERTIES
    );
    on_three(&properties, |cluster| {
        let brokers = cluster.brokers();
        brokers.iter().for_each(|broker| cluster.sim.set_store_faults(broker, Faults::delay(SECOND / 10)));
        cluster.create("t", &brokers);
        let writes = cluster.write("t", Acks::All);
        test(cluster, brokers, writes);
        crate::relay::check_used(cluster.sim);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_silent_or_limping_follower_leaves_the_isr_of_a_relayed_topic() {
    for silence in SILENCES {
        with_relay("", |cluster, [_, silent, _], writes| {
            cluster.silence(silent, silence);
            let pause = writes.longest_pause(cluster.sim, 5 * SECOND);
            assert!(pause <= 2 * SECOND, "{silence:?}: {pause:?}");
            // After the others, it waits for the long session or for a socket's timeout, as without the relay.
            if matches!(silence, Silence::Suspended | Silence::CutOff) {
                assert!(cluster.heal(silent) < 20 * SECOND, "{silence:?}");
            }
        });
    }
    with_relay("", |cluster, [leader, limping, _], _| {
        cluster.sim.set_limp(limping, Some(LIMP));
        assert!(cluster.time_until(leader, "t", |state| state.isr.len() == 2) < 15 * SECOND);
        cluster.sim.run_for(15 * SECOND);
        assert_eq!(cluster.watcher.partition(leader, "t").isr.len(), 2);
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn waiting_for_the_relays_store_makes_no_follower_slow_or_silent() {
    for faults in [Faults::delay(SECOND * 19 / 20), Faults::hang()] {
        with_relay("", |cluster, [_, waiting, _], writes| {
            let start = Instant::now();
            cluster.sim.set_store_faults(waiting, faults.clone());
            assert!(writes.longest_pause(cluster.sim, 25 * SECOND) > SECOND);
            cluster.watcher.check_no_false_alarm(start, None);
        });
    }
}

#[test]
fn a_follower_whose_fsync_hangs_leaves_the_isr_of_a_relayed_topic() {
    with_relay("", |cluster, [_, hung, _], writes| {
        cluster.sim.hang_fsyncs(hung, Some("t-0"));
        let pause = writes.longest_pause(cluster.sim, 5 * SECOND);
        assert!((SECOND..5 * SECOND / 2).contains(&pause), "{pause:?}");
    });
}

/// Two topics on the same brokers, of which only `synced` waits for syncs. `test` gets the leader and a follower.
fn with_synced_topic(test: impl Fn(&mut Machines<'_>, Node, Node) + Sync) {
    on_three(&format!("{LONG_SESSION}{NO_SYNCS}"), |cluster| {
        let nodes = cluster.brokers::<3>();
        let (assignments, configs) = (vec![nodes.map(id).to_vec()], vec![("flush.messages".into(), "1".into())]);
        let topics = vec![NewTopic { assignments, configs, ..NewTopic::named("synced") }];
        cluster.sim.block_on(async |clients| {
            clients.build(Client::builder()).admin().create_topics(topics, false).await.unwrap();
        });
        cluster.create("plain", &nodes);
        test(cluster, nodes[0], nodes[1]);
    });
}

#[test]
fn a_topic_does_not_wait_for_the_fsyncs_of_another() {
    with_synced_topic(|cluster, _, follower| {
        let [synced, plain] = ["synced", "plain"].map(|topic| cluster.write(topic, Acks::All));
        // The next write to each topic is due within one interval, so the second one begins during the fsync.
        cluster.sim.hang_fsyncs(follower, Some("synced-0"));
        let disk = cluster.sim.disk(follower).clone();
        let size = move || disk.metadata(Path::new("/data/synced-0/00000000000000000000.log")).unwrap().unwrap().len;
        let before = size();
        cluster.sim.run_until("the follower has a record", |_| size() > before);

        let before = [synced.count(), plain.count()];
        cluster.sim.run_for(Duration::from_millis(95));
        assert_eq!(synced.count(), before[0]);
        assert!(plain.count() > before[1]);
    });
}

#[test]
fn a_follower_whose_fsync_hangs_leaves_the_isr_although_another_topic_needs_none() {
    with_synced_topic(|cluster, _, follower| {
        let [synced, _plain] = ["synced", "plain"].map(|topic| cluster.write(topic, Acks::All));
        cluster.sim.hang_fsyncs(follower, Some("synced-0"));
        let pause = synced.longest_pause(cluster.sim, 5 * SECOND);
        assert!((SECOND..5 * SECOND / 2).contains(&pause), "{pause:?}");
    });
}

#[test]
fn a_follower_whose_fsyncs_are_slow_leaves_the_isr_although_it_polls_for_a_quiet_topic() {
    with_synced_topic(|cluster, leader, follower| {
        let _writes = cluster.write("synced", Acks::All);
        for _ in 0..15 {
            cluster.sim.hang_fsyncs(follower, Some("synced-0"));
            cluster.sim.run_for(Duration::from_millis(900));
            cluster.sim.hang_fsyncs(follower, None);
            cluster.sim.run_for(Duration::from_millis(20));
        }
        assert_eq!(cluster.watcher.partition(leader, "synced").isr.len(), 2);
    });
}
