//! `milena start --nodes` and `milena::testing::Cluster`.

use std::net::{TcpListener, TcpStream};

use milena::testing::Cluster;

use super::nodes::*;
use super::*;

#[test]
fn a_local_cluster_replicates_stops_cleanly_and_restarts_on_other_ports() {
    let dir = tempfile::tempdir().unwrap();
    let start = |arguments: &str| Process::spawn(dir.path(), arguments);
    let port = port_range(6);
    let addresses = [0, 2, 4].map(|step| format!("127.0.0.1:{}", port + step));
    let mut cluster = start(&format!("--nodes 3 --listen {}", addresses[0]));
    assert_eq!(cluster.line("bootstrap servers: "), addresses.join(","));
    let server = at(&addresses[2]);
    create_t(&server, "--partitions 1", "one\n");
    await_output(&server, "kafka-topics {at} --describe", 0, "ReplicationFactor: 3\tConfigs: min.insync.replicas=2");
    start("--nodes 3 --listen 127.0.0.1:0").exits(1, "stop that broker first");
    cluster.stop();
    assert!((1..=3).all(|id| dir.path().join(format!("milena-cluster/node-{id}/.kafka_cleanshutdown")).exists()));

    start("--nodes 2 --listen 127.0.0.1:0").exits(1, "another size: use --nodes 3");
    start("--data-dir milena-cluster --listen 127.0.0.1:0").exits(1, "a local cluster: use --nodes 3");
    start("--nodes 3 --data-dir milena-cluster/node-1 --listen 127.0.0.1:0").exits(1, "the data of a single node");
    start("--nodes 3 --data-dir . --listen 127.0.0.1:0").exits(1, "is not empty");

    let mut cluster = start("--nodes 3 --listen 127.0.0.1:0");
    let server = at(&cluster.line("node 1 listens on "));
    wait_until_healthy(&server, 3);
    await_output(&server, "consume t --from beginning -e", 0, "one\n");
}

#[test]
fn a_local_cluster_that_cannot_start_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let start = |listen: &str| Process::spawn(dir.path(), &format!("--nodes 3 --listen 127.0.0.1:{listen}"));
    let port = port_range(6);
    let _taken = TcpListener::bind(("127.0.0.1", port + 3)).unwrap();
    start(&port.to_string()).exits(1, &format!("cannot listen on 127.0.0.1:{}: Address already in use", port + 3));
    start("0 --override node.id=7").exits(1, "node.id (--override node.id=7) cannot be set");
    start("0 --override num.partitions=many").exits(1, "Invalid value many");
    start("port").exits(2, "expected one HOST:PORT");
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn a_test_cluster_keeps_its_records_through_kills_stops_and_restarts() {
    prepare_test();
    let mut cluster = Cluster::start(3);
    create_t(&at(&cluster.address(1)), "--partitions 1", "0\n");
    for (id, is_clean) in [(1, false), (2, true), (3, false)] {
        let other = at(&cluster.address(id % 3 + 1));
        if is_clean {
            cluster.stop(id)
        } else {
            cluster.kill(id)
        }
        assert_eq!(cluster.data_dir(id).join(".kafka_cleanshutdown").exists(), is_clean);
        wait_until("the listener to close", || TcpStream::connect(cluster.address(id)).is_err());
        produce(&other, "t", &format!("{id}\n"));
        cluster.restart(id);
        wait_until_healthy(&other, 3);
    }
    (1..=3).for_each(|id| cluster.stop(id));
    cluster.restart_stopped();
    await_output(&at(&cluster.address(1)), "consume t --from beginning -e", 0, "0\n1\n2\n3\n");
}
