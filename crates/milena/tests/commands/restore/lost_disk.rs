//! The disk with the records is lost, and the one with the metadata is not.

use super::*;

/// A node with a directory of its own for the metadata log.
struct Node {
    server: Server,
    _metadata: TempDir,
}

impl Node {
    fn start(store: &Store) -> Self {
        let metadata = tempfile::tempdir().unwrap();
        let server = store.options().set("metadata.log.dir", metadata.path().to_str().unwrap()).start().unwrap();
        Self { server, _metadata: metadata }
    }

    /// Starts again with an empty disk, and elects its replicas.
    fn lose_disk(&mut self) {
        self.server.kill().unwrap();
        self.server.replace_disks(&["--ignore-formatted"]).unwrap();
        self.server.start().unwrap();
        await_output(&self.server, "cluster recover", 0, "__remote_log_metadata");
        run(&self.server, "cluster recover --execute");
    }
}

#[test]
fn an_emptied_leader_takes_its_relayed_records_before_it_takes_writes() {
    let store = Store::new();
    let mut node = Node::start(&store);
    let server = &node.server;
    tiered_topic(server, "segmented", "abc");
    run(server, "config set topic segmented milena.relay.enable=true internal.segment.bytes=100000");
    write(server, "segmented", "de");
    run(server, "topic create t -p 1 -c remote.storage.enable=true -c milena.relay.enable=true");
    write(server, "t", "xa");
    transact(server, "X", false);
    transact(server, "b", true);
    run(server, "topic delete-records t:0:1");
    for (name, end) in [("segmented", 5), ("t", 6)] {
        let point = || store.await_backup(false)["topics"][name]["recovery_points"]["0"]["offset"].take();
        wait_until("the recovery point", || point() == end);
    }

    node.lose_disk();
    for (name, expected) in [("segmented", "abcdez"), ("t", "abz")] {
        write(&node.server, name, "z");
        assert_eq!(read(&node.server, &format!("{name} --from beginning -e")), expected);
    }
}
