//! Voters lose their disks, and the steps that `milena storage recover-quorum` prints bring a cluster back.

use super::*;

const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qg";
const COMBINED: &str = "broker,controller";

impl Machines {
    /// Runs a command in the parent of the nodes' directories, and returns both outputs.
    fn run_locally(&self, line: &str, code: i32) -> String {
        let output = command(&at(&self.address(1)), line).current_dir(self.dir.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    fn configure(&self, id: u16, roles: &str, quorum: &str) {
        let mut listeners = format!("PLAINTEXT://{}", self.address(id));
        if roles == COMBINED {
            listeners += &format!(",CONTROLLER://{}", self.controller(id));
        }
        let text = format!(
            "process.roles={roles}\nnode.id={id}\nlog.dirs={id}\ncontroller.listener.names=CONTROLLER\n\
             listeners={listeners}\n{quorum}\n"
        );
        std::fs::write(self.dir.path().join(format!("{id}.properties")), text).unwrap();
    }

    fn start(&self, id: u16) -> Process {
        self.spawn(id, &format!("--config {id}.properties"))
    }

    fn format_and_start(&self, id: u16, options: &str) -> Process {
        self.run_locally(&format!("storage format -t {CLUSTER_ID} -c {id}.properties {options}"), 0);
        self.start(id)
    }

    /// Starts a new node of a static quorum of the first three.
    fn start_static(&self, id: u16) -> Process {
        let voters = [1, 2, 3].map(|id| format!("{id}@{}", self.controller(id))).join(",");
        self.configure(id, if id <= 3 { COMBINED } else { "broker" }, &format!("controller.quorum.voters={voters}"));
        self.format_and_start(id, "")
    }
}

/// The settings or commands that the report quotes with this prefix, one on each line.
fn quoted(report: &str, prefix: &str) -> String {
    let found: Vec<_> = report.split('`').filter(|text| text.starts_with(prefix)).collect();
    assert!(!found.is_empty(), "no `{prefix}` in {report}");
    found.join("\n").replace("milena ", "")
}

#[test]
fn a_configured_voter_returns_with_a_new_disk_after_the_quorum_has_become_dynamic() {
    let machines = Machines::new();
    let [_first, _second, third] = [1, 2, 3].map(|id| machines.start_static(id)).map(Process::ready);
    let server = at(&machines.address(1));
    let upgrade = "kafka-features {at} upgrade --feature kraft.version=1";
    await_output(&server, &format!("{upgrade} --dry-run"), 0, "");
    run(&server, upgrade);
    third.stop();
    machines.lose_disk(3);
    let _third = machines.start_static(3).ready();
    let properties = std::fs::read_to_string(machines.dir.path().join("3/meta.properties")).unwrap();
    let directory_id = properties.lines().find_map(|line| line.strip_prefix("directory.id=")).unwrap();
    wait_until("the new disk to vote", || {
        let status = outcome(&server, "kafka-metadata-quorum {at} describe --status").1;
        status.lines().any(|line| line.starts_with("CurrentVoters") && line.contains(directory_id))
    });
    wait_until_healthy(&server, 3);
}

#[test]
fn a_replacement_at_another_address_becomes_a_voter_when_it_is_restarted_with_auto_join() {
    let machines = Machines::new();
    let [_first, _second, third] = [1, 2, 3].map(|id| machines.join_all(id)).map(Process::ready);
    let server = at(&machines.address(1));
    wait_until_healthy(&server, 3);
    third.stop();
    let join = format!("--node-id 3 --join {},{}", machines.controller(1), machines.controller(2));
    let observer = machines.spawn(4, &format!("{join} --override controller.quorum.auto.join.enable=false")).ready();
    let controllers = format!("kafka-cluster list-endpoints --bootstrap-controller {}", machines.controller(1));
    await_output(&server, &controllers, 0, machines.controller(4).split_once(':').unwrap().1);
    observer.stop();
    let _voter = machines.spawn(4, &join).ready();
    await_output(&server, "kafka-metadata-quorum {at} describe --status", 0, &machines.controller(4));
}

#[test]
fn a_static_quorum_is_rebuilt_from_a_brokers_copy_and_gets_new_voters() {
    let machines = Machines::new();
    let [first, others @ ..] = [1, 2, 3, 4].map(|id| machines.start_static(id)).map(Process::ready);
    let server = at(&machines.address(4));
    first.stop();
    create_t(&server, "--replica-assignment 2:4", "one\n");
    assert!(machines.run_locally("storage recover-quorum 1 4 --execute", 1).contains("stop that broker first"));
    drop(others);
    [2, 3].into_iter().for_each(|id| machines.lose_disk(id));
    machines.run_locally("storage recover-quorum 1 2", 4);

    let plan: Value = serde_json::from_str(&machines.run_locally("storage recover-quorum 1 4 --json", 0)).unwrap();
    assert_eq!(plan["source"], "4/__cluster_metadata-0");
    assert_eq!(plan["missing_brokers"], json!([2, 3]));
    let kept = machines.dir.path().join(plan["kept"].as_str().unwrap());
    assert!(!kept.exists());
    let report = machines.run_locally("storage recover-quorum 1 4 --execute", 0);
    (1..=3).for_each(|id| machines.configure(id, COMBINED, &quoted(&report, "controller.quorum.")));
    machines.configure(4, "broker", &quoted(&report, "controller.quorum.bootstrap"));
    let _survivors = [1, 4].map(|id| machines.start(id).ready());
    let _replacements = [2, 3].map(|id| {
        machines.run_locally(&quoted(&report, "milena storage").replace("FILE", &format!("{id}.properties")), 0);
        machines.start(id).ready()
    });
    await_output(&server, &quoted(&report, "milena cluster health"), 0, "voters      1,2,3\n");
    produce(&server, "t", "two\n");
    await_output(&server, "consume t --from beginning -e", 0, "one\ntwo\n");
    assert!(kept.join("00000000000000000000.log").exists());
}

#[test]
fn a_broker_takes_over_a_dynamic_quorum_with_or_without_elr() {
    for level in [0, 1] {
        let machines = Machines::new();
        let quorum = format!("controller.quorum.bootstrap.servers={}", machines.controller(1));
        machines.configure(1, COMBINED, &quorum);
        machines.configure(2, "broker", &quorum);
        let options = format!("--standalone --feature eligible.leader.replicas.version={level}");
        let nodes = [machines.format_and_start(1, &options).ready(), machines.format_and_start(2, "").ready()];
        let server = at(&machines.address(2));
        run(&server, "kafka-topics {at} --create --topic sole --replica-assignment 2");
        create_t(&server, "--replica-assignment 1:2", "one\n");
        drop(nodes);

        assert!(machines.run_locally("storage recover-quorum 2", 1).contains("--controller-listener"));
        let listener = format!("--controller-listener CONTROLLER://{}", machines.controller(2));
        let report = machines.run_locally(&format!("storage recover-quorum 2 {listener} --execute"), 0);
        machines.configure(2, COMBINED, &quoted(&report, "controller.quorum."));
        let _second = machines.start(2).ready();
        produce(&server, "sole", "new\n");
        await_output(&server, "cluster recover", 0, "t-0 waits for broker 1");
        run(&server, &quoted(&report, "milena cluster recover"));
        await_output(&server, "consume t --from beginning -e", 0, "one\n");
    }
}

#[test]
fn a_former_majority_submits_to_the_rebuilt_quorum_and_keeps_its_newer_records() {
    let machines = Machines::new();
    let [first, majority @ ..] = [1, 2, 3].map(|id| machines.join_all(id)).map(Process::ready);
    let server = at(&machines.address(1));
    wait_until_healthy(&server, 3);
    create_t(&server, "--replica-assignment 1:2:3", "one\n");
    // Its metadata goes on naming it as the leader.
    drop(first);
    let other = at(&machines.address(2));
    produce(&other, "t", "two\n");
    run(&other, "kafka-topics {at} --create --topic late --replica-assignment 2");
    await_output(&other, "offsets late", 0, "PARTITION");

    let join = quoted(&machines.run_locally("storage recover-quorum 1 --execute", 0), "--join");
    assert_eq!(join, format!("--join {}", [1, 2, 3].map(|id| machines.controller(id)).join(",")));
    let start = |id| machines.spawn(id, &format!("--node-id {id} {join}"));
    let first = start(1).ready();
    assert!(!first.log().contains("--join has no effect"));
    majority.into_iter().for_each(|node| node.exits(1, "the controller quorum has been rebuilt"));
    await_output(&server, "cluster recover", 0, "t-0 waits for");
    let _returned = [2, 3].map(start).map(Process::ready);
    wait_until_healthy(&server, 3);
    produce(&server, "t", "three\n");
    await_output(&other, "consume t --from beginning -e", 0, "one\ntwo\nthree\n");
    let entries = std::fs::read_dir(machines.dir.path().join("2")).unwrap();
    let names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    assert!(names.iter().any(|name| name.starts_with("late-0.") && name.ends_with("-stray")), "{names:?}");
}
