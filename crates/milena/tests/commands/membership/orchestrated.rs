//! The commands that the Helm chart uses: `start --auto-format` and `cluster shrink`.

use super::*;

/// Starts the controller 1 or the broker 2.
fn auto_format(machines: &Machines, id: u16, log_dirs: &str) -> Process {
    let (controller, broker) = (machines.controller(1), machines.address(2));
    let own = match id {
        1 => format!("process.roles=controller\nlisteners=QUORUM://{controller}"),
        _ => format!("process.roles=broker\nlisteners=PLAINTEXT://{broker}"),
    };
    let text = format!(
        "{own}\nnode.id={id}\nlog.dirs={log_dirs}\ncontroller.listener.names=QUORUM
        controller.quorum.bootstrap.servers={controller}"
    );
    std::fs::write(machines.dir.path().join(format!("{id}.properties")), text).unwrap();
    Process::spawn(machines.dir.path(), &format!("-c {id}.properties --auto-format --peers {controller},{broker}"))
}

#[test]
fn a_cluster_is_created_only_while_its_brokers_are_new_too() {
    let machines = Machines::new();
    let mut controller = auto_format(&machines, 1, "1");
    controller.line("no cluster is created");
    let broker = auto_format(&machines, 2, "2").ready();
    controller.line("created the new cluster");
    let server = at(&machines.address(2));
    create_t(&server, "--partitions 1", "one\n");
    broker.stop();
    auto_format(&machines, 2, "2,added").ready().stop();
    std::fs::create_dir_all(machines.dir.path().join("unreadable/meta.properties")).unwrap();
    let _broker = auto_format(&machines, 2, "2,added,unreadable").ready();
    await_output(&server, "consume t --from beginning -e", 0, "one\n");

    drop(controller);
    machines.lose_disk(1);
    let mut controller = auto_format(&machines, 1, "1");
    controller.line("no cluster is created");
    controller.interrupt("milena: stopped before it was ready");
    assert!(!machines.dir.path().join("1/meta.properties").exists());
}

#[test]
fn a_cluster_is_created_once_its_metadata_directory_can_be_written() {
    let machines = Machines::new();
    let link = machines.dir.path().join("metadata");
    std::os::unix::fs::symlink("unmounted", &link).unwrap();
    let start_controller = || auto_format(&machines, 1, "1\nmetadata.log.dir=metadata");
    let broker = auto_format(&machines, 2, "2");
    start_controller().exits(1, "cannot create metadata");
    std::fs::remove_file(link).unwrap();
    let _controller = start_controller().ready();
    broker.ready().stop();
}

/// Starts one of three nodes with the settings of the Debian package.
fn packaged(machines: &Machines, id: u16, extra: &str) -> Process {
    let file = milena_testkit::cache::repository().join("deploy/debian/server.properties");
    let text = format!(
        "{}node.id={id}\nlog.dirs={id}\nlisteners=PLAINTEXT://{},CONTROLLER://{}
        controller.quorum.bootstrap.servers={}\n{extra}",
        std::fs::read_to_string(file).unwrap().replace("\nmilena.", "\n#"),
        machines.address(id),
        machines.controller(id),
        [1, 2, 3].map(|id| machines.controller(id)).join(","),
    );
    std::fs::write(machines.dir.path().join(format!("{id}.properties")), text).unwrap();
    Process::spawn(machines.dir.path(), &format!("-c {id}.properties --auto-format"))
}

#[test]
fn the_debian_packages_nodes_vote_and_one_that_does_not_warns() {
    let machines = Machines::new();
    let nodes = [1, 2, 3].map(|id| packaged(&machines, id, "")).map(Process::ready);
    await_output(&at(&machines.address(1)), "cluster health --voters 3", 0, "");
    assert!(nodes.iter().all(|node| !node.log().contains("this controller does not vote")));
    packaged(&machines, 4, "controller.quorum.auto.join.enable=false").line("this controller does not vote");
}

#[test]
fn two_of_three_nodes_leave_together_unless_replicas_would_be_lost() {
    let machines = Machines::new();
    let [first, second, _third] = [1, 2, 3].map(|id| machines.join_all(id)).map(Process::ready);
    let server = at(&machines.address(3));
    wait_until_healthy(&server, 3);
    create_t(&server, "--replica-assignment 1,2", "one\n");
    run(&server, "kafka-topics {at} --create --topic wide --replica-assignment 1:2");
    let shrink = "cluster shrink --brokers 1,2,9 --controllers 1,2,9";
    await_output(&server, shrink, 1, "topic wide has 2 replicas");
    run(&server, "topic delete wide");
    await_output(&server, shrink, 0, "brokers to drain: [1, 2]");
    assert_output(&server, &format!("{shrink} --unregister --execute"), 1, "still have replicas or a vote: 1, 2");

    let dir = machines.dir.path().join("1/t-0");
    wait_until("the replica", || dir.exists());
    std::fs::write(dir.join("00000000000000000007.log.1.cut"), "records").unwrap();
    run(&server, &format!("{shrink} --execute"));
    for line in [shrink, "cluster decommission 1"] {
        await_output(&server, line, 0, "they may be a last copy: t-0 on broker 1 (7 bytes in ");
        assert_eq!(run_json(&server, line)["cut_files"][0]["broker"], 1);
    }
    first.stop();
    second.stop();
    assert_output(&server, &format!("{shrink} --unregister --execute"), 0, "broker 1 can't be asked for *.cut files");
    await_output(&server, "cluster health", 0, "voters      3\nbrokers     3\n");
    assert_eq!(run(&server, "consume t --from beginning -e"), "one\n");
}
