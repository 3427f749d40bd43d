//! A Produce request with acks=all, and the replica fetch that commits it. The leader and the follower run in this
//! process, so the count is the sum of both.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use milena_format::{FormatOptions, QuorumMode, format};
use milena_io::{Disk, RealDisk, RealRng};
use milena_node::Node;
use milena_testkit::batch::Codec;
use milena_testkit::client::RawClient;
use milena_testkit::server::CLUSTER_ID;
use milena_testkit::{ports, wire};
use milena_types::BrokerId;
use serde_json::json;
use stats_alloc::Region;

use crate::common::{self, TempDir};
use crate::{ALL_ITERATIONS, MEMORY, NO_CHECKPOINTS, TIME, alone, batch, produce, receive};

/// Partitions of the topic. Most of them stay idle.
const PARTITIONS: i32 = 100;

/// Starts node 1, which is also the controller, or node 2, which is only a broker.
fn start(dir: &Path, id: i32, controller_port: u16) -> Node {
    let (dir, is_controller) = (dir.join(id.to_string()), id == 1);
    let options = FormatOptions {
        cluster_id: CLUSTER_ID.to_owned(),
        node_id: BrokerId(id),
        dirs: vec![dir.clone()],
        metadata_dir: dir.clone(),
        is_controller,
        mode: QuorumMode::StaticVoters,
        release: None,
        features: Default::default(),
        ignore_formatted: false,
        scram: Vec::new(),
    };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    format(&disk, &options, &mut RealRng, TIME).unwrap();
    let (roles, listener) = match is_controller {
        true => ("broker,controller", format!(",CONTROLLER://127.0.0.1:{controller_port}")),
        false => ("broker", String::new()),
    };
    let settings = [
        &format!("node.id={id}"),
        &format!("process.roles={roles}"),
        &format!("listeners=PLAINTEXT://127.0.0.1:0{listener}"),
        &format!("controller.quorum.voters=1@127.0.0.1:{controller_port}"),
        "num.network.threads=1",
        NO_CHECKPOINTS,
        common::NO_SYNCS,
        "log.initial.task.delay.ms=3600000",
        "metadata.max.idle.interval.ms=0",
        "broker.session.timeout.ms=3600000",
        "replica.lag.time.max.ms=3600000",
    ];
    common::start(&dir, "127.0.0.1:0", &settings, false).unwrap()
}

/// The allocations and bytes of the median turn. Two nodes exchange heartbeats and metadata by timers, so a mean would
/// grow with the time that the turns take.
fn median_cost(mut turn: impl FnMut()) -> (usize, usize) {
    let mut costs = [(); ALL_ITERATIONS].map(|()| {
        let region = Region::new(MEMORY);
        turn();
        let used = region.change();
        (used.allocations + used.reallocations, used.bytes_allocated)
    });
    costs.sort_unstable();
    costs[ALL_ITERATIONS / 2]
}

#[test]
fn a_replicated_produce_request_allocates_nothing() {
    let (_alone, dir, controller_port) = (alone(), TempDir::with_prefix("milena-node-").unwrap(), ports::free());
    let [leader, follower] = [1, 2].map(|id| start(dir.path(), id, controller_port));
    let address = leader.addresses().next().unwrap().1;
    let assignments: Vec<_> = (0..PARTITIONS).map(|at| json!({"partitionIndex": at, "brokerIds": [1, 2]})).collect();
    let topic = json!({
        "name": "t", "numPartitions": -1, "replicationFactor": -1, "assignments": assignments,
        "configs": [{"name": "min.insync.replicas", "value": "2"}],
    });
    let created = RawClient::connect(address).unwrap().call("CreateTopics", 7, &json!({"topics": [topic]})).unwrap();
    assert_eq!(created["topics"][0]["errorCode"], 0, "{created}");

    let (mut stream, mut reply) = (TcpStream::connect(address).unwrap(), vec![0; 4096]);
    stream.set_nodelay(true).unwrap();
    for (what, request) in [
        ("a small replicated request", produce(1, &batch(1, 100, Codec::None))),
        ("a replicated request for 10 partitions", produce(10, &batch(1, 100, Codec::None))),
        ("a replicated request with 1,000 records", produce(1, &batch(1000, 100, Codec::Lz4))),
        ("a replicated request of 100 kB", produce(1, &batch(1, 100_000, Codec::None))),
    ] {
        let mut len = 0;
        let (allocations, bytes) = median_cost(|| {
            stream.write_all(&request).unwrap();
            len = receive(&mut stream, 1, &mut reply).len();
        });
        assert_eq!(allocations, 0, "{what}: {bytes} bytes");
        wire::succeeded(&request, &reply[..len]).unwrap();
    }
    follower.stop_blocking().unwrap();
    leader.stop_blocking().unwrap();
}
