//! An early step is undone when the broker is back.

use milena_protocol::messages::IncrementalAlterConfigsRequest;
use milena_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use milena_rpc::Peer;

use super::*;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

impl Machines<'_> {
    fn suspend_for(&mut self, node: Node, duration: Duration) {
        self.silence(node, Silence::Suspended);
        self.sim.run_for(duration);
        self.heal(node);
    }

    fn configure(&mut self, resource_type: i8, resource: &'static str, name: String, value: &'static str) {
        let node = self.topology.brokers[0];
        self.sim.block_on(async move |clients| {
            let configs = vec![AlterableConfig { name: name.into(), config_operation: 0, value: Some(value.into()) }];
            let resources = vec![AlterConfigsResource { resource_type, resource_name: resource.into(), configs }];
            let request = IncrementalAlterConfigsRequest { resources, validate_only: false, ..Default::default() };
            let mut peer = Peer::new(clients.connector(), "admin".to_owned(), 30 * SECOND);
            let response = peer.call(node, PORT, &request, 1).await.unwrap();
            assert_eq!(response.decode().unwrap().responses[0].error_code, 0);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn each_broker_leads_again_after_all_have_paused_in_turn() {
    on_three("", |cluster| {
        let brokers @ [a, b, c] = cluster.brokers();
        for replicas in [[a, b, c], [b, c, a], [c, a, b]] {
            cluster.create(replicas[0], &replicas);
        }

        for node in brokers {
            cluster.suspend_for(node, 5 * SECOND);
            assert_ne!(cluster.watcher.partition(node, node).leader, id(node));
            cluster.sim.run_for(SECOND);
        }
        cluster.sim.run_for(20 * SECOND);
        assert_eq!(brokers.map(|node| cluster.watcher.partition(a, node).leader), brokers.map(id));
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_return_of_a_leadership_keeps_the_acks_1_writes_of_the_interim_leader() {
    on_three("", |cluster| {
        let brokers @ [paused, interim, _] = cluster.brokers();
        cluster.create("t", &brokers);
        cluster.suspend_for(paused, 4 * SECOND);

        // The former leader always lacks the last writes.
        cluster.sim.disturb_link(interim, paused, LinkFault::Distance(150));
        let writes = cluster.write("t", Acks::Leader);
        assert!(writes.longest_pause(cluster.sim, 20 * SECOND) < 2 * SECOND);
        assert_eq!(cluster.watcher.partition(interim, "t").leader, id(paused));
        cluster.check_stored_once(paused, "t", writes.count());
    });
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_slow_leader_gets_its_leaderships_back_but_a_restarted_one_waits_as_in_kafka() {
    for restarts in [false, true] {
        on_three("", |cluster| {
            let brokers @ [slow, observer, _] = cluster.brokers();
            cluster.create("t", &brokers);
            cluster.sim.set_limp(slow, Some(LIMP));
            cluster.time_until(observer, "t", |it| it.leader != id(slow));
            if restarts {
                cluster.sim.crash_node_now(slow, Crash::Kill);
            }

            cluster.heal(slow);
            cluster.sim.run_for(40 * SECOND);
            assert_eq!(cluster.watcher.partition(observer, "t").leader == id(slow), !restarts);
        });
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn a_throttle_below_the_write_rate_keeps_only_a_restarted_broker_out_of_the_isr() {
    for side in ["leader", "follower"] {
        // The paused broker leads, or follows.
        for position in [0, 1] {
            on_three("replica.fetch.max.bytes=500", |cluster| {
                let brokers @ [.., observer] = cluster.brokers::<3>();
                let victim = brokers[position];
                cluster.create("t", &brokers);
                cluster.configure(TOPIC, "t", format!("{side}.replication.throttled.replicas"), "*");
                cluster.configure(BROKER, "", format!("{side}.replication.throttled.rate"), "10");
                cluster.write("t", Acks::All);

                let start = Instant::now();
                cluster.suspend_for(victim, 6 * SECOND);
                assert!(start.elapsed() < 20 * SECOND, "{side}, {position}: {:?}", start.elapsed());

                cluster.sim.crash_node_now(victim, Crash::Kill);
                cluster.sim.run_for(4 * SECOND);
                cluster.sim.start_node(victim);
                cluster.sim.run_for(5 * SECOND);
                assert_eq!(cluster.watcher.partition(observer, "t").isr.len(), 2, "{side}, {position}");
            });
        }
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn the_interim_leader_takes_writes_if_the_controller_pauses_just_before_the_return() {
    on(
        Topology::new(4, 3, 1, Quorum::Static),
        |_| String::new(),
        |cluster| {
            let brokers @ [paused, interim, _] = cluster.brokers();
            cluster.create("t", &brokers);
            cluster.suspend_for(paused, 4 * SECOND);
            let writes = cluster.write("t", Acks::All);
            cluster.sim.run_for(10 * SECOND);
            assert_eq!(cluster.watcher.partition(interim, "t").leader, id(interim));

            let controller = active_controller(cluster.sim);
            cluster.silence(controller, Silence::Suspended);
            assert!(writes.longest_pause(cluster.sim, 5 * SECOND) < SECOND / 5);
            cluster.heal(controller);
            cluster.time_until(interim, "t", |it| it.leader == id(paused));
        },
    );
}
