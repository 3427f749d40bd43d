//! Runs kbench's commands against baseline servers on threads.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use clap::Parser;
use serde_json::Value;

use super::*;
use crate::admin::Admin;
use crate::cli::Cli;
use crate::{batch, messages};

pub(crate) struct Floor {
    addr: SocketAddr,
    dir: PathBuf,
}

impl Floor {
    pub(crate) fn start(nodes: usize) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let dir = std::env::temp_dir().join(format!("kbench-test-{}-{number}", std::process::id()));
        let listeners: Vec<_> = (0..nodes).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let addrs: Vec<_> = listeners.iter().map(|listener| listener.local_addr().unwrap()).collect();
        for (node, listener) in listeners.into_iter().enumerate() {
            let addrs = addrs.clone();
            let dir = dir.join(node.to_string());
            std::thread::spawn(move || Server::new(listener, &addrs, &dir).unwrap().run());
        }
        Self { addr: addrs[0], dir }
    }

    pub(crate) fn run(&self, line: &str) -> Value {
        let line = format!("kbench {line} --addr {} --pid {}", self.addr, std::process::id());
        crate::execute(Cli::parse_from(line.split_whitespace()).command).unwrap().unwrap()
    }

    /// Topics are numbered in the order of their creation, and 0 is the transaction log.
    fn file(&self, node: Node, (topic, index): PartitionId) -> Vec<u8> {
        std::fs::read(self.dir.join(format!("{node}/floor-log/{topic}/{index}"))).unwrap()
    }

    /// Writes a batch with acks=all to the first partition of a new topic, and returns the file's length.
    fn write(&self, replicas: i16, record_bytes: usize) -> usize {
        let mut admin = Admin::connect(self.addr).unwrap();
        let topic = admin.create_topic("t", 3, replicas, &[]).unwrap();
        let bytes = transactions::placeholder(record_bytes).unwrap();
        admin.produce(messages::TOPIC_ID_VERSION, &topic, &bytes).unwrap();
        bytes.len()
    }
}

impl Drop for Floor {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

#[test]
fn replicas_have_the_same_bytes_as_their_leader() {
    let floor = Floor::start(3);
    for (topic, load) in (1..).zip(["--records 1 --connections 8", "--records 12", "--spread 6 --connections 1"]) {
        floor.run(&format!("produce --keep --replicas 3 --partitions 6 --warmup 0 --duration 60 --max-mib 2 {load}"));
        for index in 0..6 {
            let files = [0, 1, 2].map(|node| floor.file(node, (topic, index)));
            assert!(batch::walk(&files[0], 0, true, drop).unwrap().records > 0, "{load}");
            assert!(files[0] == files[1] && files[0] == files[2], "{load}: partition {index} differs");
        }
    }
}

#[test]
fn a_response_waits_for_every_fetch_of_its_batch() {
    let floor = Floor::start(3);
    let len = floor.write(3, 20 << 20);
    assert_eq!([2, 1, 0].map(|node| floor.file(node, (1, 0)).len()), [len; 3]);
}

#[test]
fn a_new_replica_copies_the_whole_log_each_time() {
    let floor = Floor::start(3);
    let len = floor.write(1, 3 << 20);
    for _ in 0..2 {
        assert_eq!(floor.run("catch-up --topic t")["bytes"], len);
    }
}

#[test]
fn a_transaction_replicates_a_record_for_each_leader_and_two_for_its_commit() {
    for nodes in [1, 3] {
        let floor = Floor::start(nodes);
        // kbench checks by the offsets that one marker follows each batch.
        let load = "--connections 1 --spread 6 --records 8 --warmup 0 --duration 60 --max-mib 1";
        let commits = floor.run(&format!("transact --replicas {nodes} {load}"))["requests"].as_u64().unwrap();
        let expected = commits * (nodes as u64 + 2);
        for node in 0..nodes {
            let count = |index| batch::walk(&floor.file(node, (0, index)), 0, true, drop).unwrap().records;
            let records: u64 = (0..nodes).map(count).sum();
            // The last commit may be incomplete, or another transaction may have begun.
            assert!((expected - 1..=expected + nodes as u64 + 2).contains(&records), "{records} for {commits} commits");
        }
    }
}
