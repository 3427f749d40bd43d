//! `cluster heal`, and what `doctor` finds afterwards.

use milena::testing::Cluster;
use tempfile::NamedTempFile;

use super::nodes::*;
use super::*;

#[test]
fn a_single_run_heals_what_it_can_and_the_returning_broker_reports_its_strays() {
    prepare_test();
    // A destination must be under 80 % full, which the machine's disk may not be.
    let mut cluster = Cluster::options().in_memory().start_cluster(4);
    let server = at(&cluster.address(1));
    create_t(&server, "--replica-assignment 1:2:4,4:2:1", "one\n");
    run(&server, "kafka-topics {at} --create --topic wide --replica-assignment 1:2:3:4");
    run(&server, "cluster health --wait 60 --brokers 4");
    assert_output(&server, "cluster heal --execute", 0, "nothing to heal");

    cluster.stop(4);
    await_output(&server, "cluster heal", 0, "move t-1 from [4, 2, 1] to [2, 1, 3]");
    let lines = run(&server, "cluster heal -o json");
    let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(Vec::from_iter(lines.iter().map(|it| &it["event"])), ["lost", "move", "move", "blocked"]);
    assert_eq!(lines[1]["new_replicas"], json!([1, 2, 3]));
    assert_eq!(lines[3]["reason"], "too-few-brokers");

    assert_output(&server, "cluster heal --execute --throttle 50MB", 1, "partitions that are not healed: 1");
    await_output(&server, "cluster health", 1, "under-replicated partitions: wide-0\n");
    run(&server, "kafka-topics {at} --delete --topic wide");

    cluster.restart(4);
    let doctor = || outcome(&server, "doctor").1;
    wait_until("the empty broker", || doctor().contains("no replicas on broker 4"));
    wait_until("the strays", || doctor().contains("in stray directories: "));
    assert_output(&server, "topic delete t", 0, "the *-stray directories on broker 4 may have records too");
    for entry in std::fs::read_dir(cluster.data_dir(4)).unwrap().flatten() {
        if entry.file_name().to_string_lossy().ends_with("-stray") {
            std::fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    wait_until("the end of the strays", || !doctor().contains("stray"));
}

#[test]
fn the_loop_outlasts_an_unreachable_cluster_and_ends_at_sigterm() {
    prepare_test();
    let mut broker = milena::testing::Broker::start();
    let server = at(&broker.bootstrap_servers());
    broker.stop();

    let log = NamedTempFile::new().unwrap();
    let await_line = |text| wait_until(text, || std::fs::read_to_string(&log).unwrap().contains(text));
    let line = "cluster heal --execute --watch --after 30m --throttle 50MB --max-lost 1 --cross-racks";
    let mut healer = process::Process::spawn(command(&server, line).stdout(log.reopen().unwrap())).unwrap();
    await_line("retrying after an error");
    broker.start_again();
    await_line("a broker is lost once it has been down for 30m");

    healer.signal(Signal::TERM).unwrap();
    assert_eq!(healer.wait().unwrap().code(), Some(0));
}

#[test]
fn flags_that_would_be_ignored_or_misread_are_rejected() {
    let server = server();
    for (flags, error) in [
        ("--execute --after 30m", "--watch"),
        ("--watch", "--execute"),
        ("--execute --watch --after 30", "expected a duration"),
        ("--max-lost 0", "--max-lost"),
        ("-o yaml", "one object per line"),
    ] {
        assert_output(&server, &format!("cluster heal {flags}"), 2, error);
    }
}

#[test]
fn the_loop_names_a_lower_rate_lets_a_new_broker_lead_and_serves_its_probe() {
    prepare_test();
    let mut cluster = Cluster::options().in_memory().start_cluster(4);
    let server = at(&cluster.address(1));
    create_t(&server, "--replica-assignment 1:2:4,2:4:1,4:1:2,1:2:4,2:4:1,4:1:2", "one\n");
    run(&server, "cluster health --wait 60 --brokers 4");
    run(&server, "config set broker 3 follower.replication.throttled.rate=2000000");
    cluster.stop(3);
    await_output(&server, "cluster", 0, "fenced");

    let log = NamedTempFile::new().unwrap();
    let await_line = |text| wait_until(text, || std::fs::read_to_string(&log).unwrap().contains(text));
    let address = format!("127.0.0.1:{}", milena_testkit::ports::free());
    let line = format!("cluster heal --execute --watch --after 1s --throttle 50MB --listen {address}");
    let _healer = process::Process::spawn(command(&server, &line).stdout(log.reopen().unwrap())).unwrap();
    await_line("watching the cluster");

    // The loop has never seen it with replicas.
    cluster.restart(3);
    await_line("broker 3 has a lower throttle of 1.91 MiB/s");
    await_line("filling broker 3 has ended");
    let leads = |partition: &Value| partition["leader"] == 3;
    wait_until("a leadership", || {
        run_json(&server, "topic describe t")[0]["partitions"].as_array().unwrap().iter().any(leads)
    });

    let get = |path: &str| {
        let mut stream = std::net::TcpStream::connect(&address).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").unwrap();
        std::io::read_to_string(stream).unwrap()
    };
    assert!(get("/livez").starts_with("HTTP/1.1 200") && get("/metrics").contains("milena_heal_lost_brokers 0"));
}

#[test]
fn a_single_run_names_a_rate_of_others_and_the_broker_that_it_leaves_without_leaders() {
    prepare_test();
    let mut cluster = Cluster::options().in_memory().start_cluster(3);
    let server = at(&cluster.address(1));
    create_t(&server, "--replica-assignment 1:3 --config follower.replication.throttled.replicas=*", "one\n");
    run(&server, "config set broker default follower.replication.throttled.rate=2000000");
    await_output(&at(&cluster.address(2)), "config describe broker 2", 0, "2000000");
    cluster.stop(3);

    let lines = run(&server, "cluster heal --execute");
    assert!(lines.contains("broker 2 has a lower throttle of 1.91 MiB/s"), "{lines}");
    assert!(lines.contains("broker 2 does not get its share: a single run makes it no leader"), "{lines}");
}
