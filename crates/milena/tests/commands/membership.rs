//! Clusters of `milena start --node-id` processes grow and shrink.

mod lost_voters;
mod orchestrated;

use tempfile::TempDir;

use super::nodes::*;
use super::released_data::copy_fixture;
use super::*;

/// The directories and ports of up to four nodes.
struct Machines {
    dir: TempDir,
    first_port: u16,
}

impl Machines {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), first_port: port_range(8) }
    }

    fn address(&self, id: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + 2 * id - 2)
    }

    fn controller(&self, id: u16) -> String {
        format!("127.0.0.1:{}", self.first_port + 2 * id - 1)
    }

    /// The retention keeps the committed offsets of the fixtures from expiring as they age.
    fn spawn(&self, id: u16, arguments: &str) -> Process {
        let common =
            format!("--data-dir {id} --listen {} --override offsets.retention.minutes=2000000000", self.address(id));
        Process::spawn(self.dir.path(), &format!("{common} {arguments}"))
    }

    fn join(&self, id: u16) -> Process {
        self.spawn(id, &format!("--node-id {id} --join {}", self.controller(1)))
    }

    /// Starts a node with the list of the first three.
    fn join_all(&self, id: u16) -> Process {
        self.spawn(id, &format!("--node-id {id} --join {}", [3, 1, 2].map(|id| self.controller(id)).join(",")))
    }

    fn lose_disk(&self, id: u16) {
        std::fs::remove_dir_all(self.dir.path().join(id.to_string())).unwrap();
    }

    /// Starts node 1 from a properties file.
    fn start_configured(&self, quorum: &str) -> Process {
        let text = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
             listeners=PLAINTEXT://{},CONTROLLER://{controller}\ncontroller.quorum.{quorum}{controller}\n",
            self.address(1),
            controller = self.controller(1),
        );
        std::fs::write(self.dir.path().join("server.properties"), text).unwrap();
        self.spawn(1, "--config server.properties").ready()
    }

    /// Adds two nodes to one that runs on a fixture, replicates everything, and kills the first node.
    fn grow_and_lose(&self, first: Process) {
        let server = at(&self.address(1));
        let records = run(&server, "consume plain --from beginning -e");
        let (committed, _) = group(&server, "readers");
        assert_eq!((records.lines().count(), &committed), (9, &json!(5)));
        // The fixture's voter has another address.
        await_output(&server, "kafka-metadata-quorum {at} describe --status", 0, &self.controller(1));
        let _others = [2, 3].map(|id| self.join(id)).map(Process::ready);
        wait_until_healthy(&server, 3);
        await_output(&server, "doctor --can-stop 1", 1, "would go offline");
        run(&server, "cluster rebalance --replication-factor 3 --execute");
        run(&server, "kafka-configs {at} --alter --broker-defaults --add-config min.insync.replicas=2");
        await_output(&server, "doctor --can-stop 1", 0, "safe to stop");

        drop(first);
        let server = at(&self.address(2));
        await_output(&server, "cluster health", 1, "fenced brokers: 1\n  under-replicated");
        await_output(&server, "consume plain --from beginning -e", 0, &records);
        assert_eq!(group(&server, "readers").0, committed);
        produce(&server, "txn -X transactional.id=writer", "new\n");
        await_output(&server, "consume txn --from beginning --committed -e", 0, "committed\nlater\nnew\n");
    }
}

#[test]
fn a_released_directory_without_a_configuration_grows_to_three_nodes() {
    let machines = Machines::new();
    copy_fixture("format-1/stopped", &machines.dir.path().join("1"));
    machines.grow_and_lose(machines.spawn(1, "--node-id 1").ready());
}

#[test]
fn a_released_directory_with_a_static_quorum_grows_to_three_nodes_after_an_upgrade() {
    let machines = Machines::new();
    copy_fixture("format-1/static", &machines.dir.path().join("1"));
    let first = machines.start_configured("voters=1@");
    machines.join(2).exits(1, "the quorum is static");
    run(&at(&machines.address(1)), "kafka-features {at} upgrade --feature kraft.version=1");
    first.stop();
    machines.grow_and_lose(machines.start_configured("bootstrap.servers="));
}

#[test]
fn a_node_with_a_used_id_or_the_data_of_another_cluster_does_not_join() {
    let machines = Machines::new();
    let first = machines.spawn(1, "--node-id 1").ready();
    machines.spawn(2, &format!("--node-id 1 --join {}", machines.controller(1))).exits(1, "choose another --node-id");
    machines
        .spawn(2, &format!("--node-id 2 --join {}", machines.address(1)))
        .exits(1, "expected the controller listener");
    machines.spawn(2, "--node-id 2").ready().stop();
    machines.join(2).exits(1, "belongs to cluster");
    first.stop();
    machines.join(2).line("--join has no effect");
}

#[test]
fn voters_restart_after_the_node_that_they_joined_has_created_another_cluster() {
    let machines = Machines::new();
    let mut second = machines.join(2);
    second.line("waiting up to 60 s for an active controller");
    let nodes = [machines.spawn(1, "--node-id 1"), second, machines.join(3)].map(Process::ready);
    let server = at(&machines.address(2));
    wait_until_healthy(&server, 3);
    create_t(&server, "--replica-assignment 2", "one\n");
    drop(nodes);
    machines.lose_disk(1);
    let mut first = machines.spawn(1, "--node-id 1").ready();
    first.line("created the new cluster");
    create_t(&at(&machines.address(1)), "--replica-assignment 1", "other\n");
    let [mut second, _third] = [2, 3].map(|id| machines.join(id)).map(Process::ready);
    second.line("If that node has lost its disk");
    first.line("but the node holds data of cluster");
    await_output(&at(&machines.address(1)), "consume t --from beginning -e", 0, "other\n");
    first.stop();
    await_output(&server, "consume t --from beginning -e", 0, "one\n");
}

#[test]
fn nodes_with_the_same_list_create_a_cluster_only_if_all_are_new() {
    let machines = Machines::new();
    let nodes = [1, 2, 3].map(|id| machines.join_all(id)).map(Process::ready);
    let server = at(&machines.address(1));
    wait_until_healthy(&server, 3);
    create_t(&server, "--replica-assignment 2", "one\n");
    drop(nodes);
    machines.lose_disk(1);
    let mut first = machines.join_all(1);
    first.line("a new cluster needs all listed nodes");
    let nodes = [first, machines.join_all(2), machines.join_all(3)].map(Process::ready);
    assert!(!nodes[0].log().contains("created the new cluster"));
    wait_until_healthy(&server, 3);
    await_output(&server, "consume t --from beginning -e", 0, "one\n");
}

#[test]
fn an_emptied_first_node_gives_up_its_new_cluster_and_rejoins() {
    let machines = Machines::new();
    let start_first = || machines.spawn(1, "--node-id 1").ready();
    let nodes = [start_first(), machines.join(2), machines.join(3)].map(Process::ready);
    let server = at(&machines.address(2));
    wait_until_healthy(&server, 3);
    create_t(&server, "--replica-assignment 2", "one\n");
    drop(nodes);
    machines.lose_disk(1);
    let mut first = start_first();
    // One voter is no majority, and only requests votes.
    let second = machines.join(2);
    first.line("it gives up its new cluster");
    let _others = [second, machines.join(3)].map(Process::ready);
    wait_until_healthy(&server, 3);
    wait_until("the second start", || first.log().matches("milena: ready").count() == 2);
    first.stop();
    let _first = start_first();
    await_output(&at(&machines.address(1)), "consume t --from beginning -e", 0, "one\n");
}

#[test]
fn a_killed_voter_rejoins_at_once_with_an_empty_directory() {
    let machines = Machines::new();
    let (_first, server) = (machines.spawn(1, "--node-id 1").ready(), at(&machines.address(1)));
    let [_second, third] = [2, 3].map(|id| machines.join(id)).map(Process::ready);
    wait_until_healthy(&server, 3);
    drop(third);
    machines.lose_disk(3);
    let _third = machines.join(3).ready();
    wait_until_healthy(&server, 3);
}

#[test]
fn decommissioned_nodes_lose_their_replicas_their_vote_and_their_registration() {
    let machines = Machines::new();
    let first = machines.spawn(1, "--node-id 1").ready();
    let [_second, _third, fourth] = [2, 3, 4].map(|id| machines.join(id)).map(Process::ready);
    let server = at(&machines.address(2));
    wait_until_healthy(&server, 4);
    create_t(&server, "--partitions 4", "one\n");
    assert_output(&server, "cluster decommission 9", 4, "no node 9");
    await_output(&server, "cluster decommission 1", 0, "3 replicas to copy");

    // Node 1 leads the quorum, and leaves it while it runs.
    let drained = run_json(&server, "cluster decommission 1 --execute");
    assert_eq!((&drained["remove_voter"], &drained["next_step"]), (&json!(true), &json!("stop node 1")));
    await_output(&server, "cluster health", 0, "voters      2,3,4\nbrokers     1,2,3,4\n");
    first.stop();
    await_output(&server, "cluster decommission 1", 0, "node 1 will be unregistered");
    assert_output(&server, "cluster decommission 1 --execute", 0, "node 1 was unregistered");
    await_output(&server, "cluster health", 0, "brokers     2,3,4\n");

    // Node 4 would rejoin, so it leaves once it has stopped.
    await_output(&server, "cluster decommission 4", 1, "pass --reduce-replicas");
    assert_eq!(run_json(&server, "cluster decommission 4 --reduce-replicas --execute")["remove_voter"], false);
    fourth.stop();
    await_output(&server, "cluster decommission 4", 0, "node 4 will be unregistered");
    assert_output(&server, "cluster decommission 4 --execute", 0, "removed from the voters\nnode 4 was unregistered");
    await_output(&server, "cluster health", 0, "voters      2,3\nbrokers     2,3\n");
    await_output(&server, "consume t --from beginning -e", 0, "one\n");
}

#[test]
fn a_broker_only_node_joins_and_a_voter_returns_with_an_empty_directory() {
    let machines = Machines::new();
    let (_first, server) = (machines.spawn(1, "--node-id 1").ready(), at(&machines.address(1)));
    let [_second, third] = [2, 3].map(|id| machines.join(id)).map(Process::ready);
    wait_until_healthy(&server, 3);
    create_t(&server, "--partitions 1", "one\n");
    drop(third);
    machines.lose_disk(3);
    wait_until("the warning", || outcome(&server, "doctor").1.contains("voter 3 is down or lagging"));
    let broker_only = format!("--node-id 4 --join {} --override process.roles=broker", machines.controller(1));
    let _joined = [machines.join(3), machines.spawn(4, &broker_only)].map(Process::ready);
    await_output(&server, "cluster health", 0, "voters      1,2,3\nbrokers     1,2,3,4\n");
}

#[test]
fn kafkas_tool_adds_and_removes_a_voter_through_the_controller_listener() {
    let machines = Machines::new();
    let (_first, server) = (machines.spawn(1, "--node-id 1").ready(), at(&machines.address(1)));
    let manual =
        format!("--node-id 2 --join {} --override controller.quorum.auto.join.enable=false", machines.controller(1));
    let _second = machines.spawn(2, &manual).ready();
    let (dir, listener) = (machines.dir.path().display(), machines.controller(2));
    let text = format!(
        "node.id=2\nprocess.roles=controller\nlog.dirs={dir}/2\ncontroller.listener.names=CONTROLLER\n\
         listeners=CONTROLLER://{listener}\n"
    );
    std::fs::write(format!("{dir}/2.properties"), text).unwrap();
    let tool = format!("kafka-metadata-quorum --bootstrap-controller {}", machines.controller(1));
    let added = run(&server, &format!("{tool} --command-config {dir}/2.properties add-controller"));
    wait_until_healthy(&server, 2);
    let directory_id = added.split(' ').nth(6).unwrap();
    run(&server, &format!("{tool} remove-controller -i 2 -d {directory_id}"));
    await_output(&server, "cluster health", 0, "voters      1\n");
}
