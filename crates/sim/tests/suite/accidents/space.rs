//! Disks of a fixed size. They have space for all that clients write in a run, but often not for a second copy of one large
//! segment. So only a repair, a compaction or a move can fill them.

use std::path::Path;

use super::writes::{BULK, BULK_RECORDS};
use super::{Accidents, BROKERS};
use crate::topology::Node;

/// The large segment has 256 KiB. A copy of it does not fit, leaves nothing for the clients, or fits.
const FREE_KIB: [u64; 4] = [160, 160, 270, 1200];
const LARGE_DISK: u64 = 1 << 40;
/// The compaction begins after the disks have got their size.
const COMPACTED_LATER: &[(&str, &str)] = &[
    ("segment.ms", "1000"),
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("min.compaction.lag.ms", "3000"),
];

impl Accidents<'_> {
    /// Writes the large segment on a healthy cluster, and limits the brokers' disks.
    pub(super) fn limit_disks(&mut self, is_compacted: bool) {
        let configs = if is_compacted { COMPACTED_LATER } else { &COMPACTED_LATER[..1] };
        self.require("a large segment is written", async move |writer| {
            writer.create_topic(BULK, &[1, 2, 3], configs).await?;
            writer.write_to(&vec![BULK.to_owned(); BULK_RECORDS]).await
        });
        self.wait(1100);
        self.require("the large segment is rolled", async |writer| writer.write_to(&[BULK.to_owned()]).await);
        self.write(3);
        for broker in BROKERS {
            let free = self.sim.pick(&FREE_KIB);
            self.sim.record(format_args!("{free} KiB are free on {broker}"));
            let disk = self.sim.disk(broker);
            disk.set_capacity(Path::new("/"), disk.used_bytes(Path::new("/")) + (free << 10));
            self.small_disks.insert(broker);
        }
    }

    /// This also precedes the faults after which a follower may fetch the large segment again, for which it needs no permit.
    pub(super) fn enlarge_disk(&mut self, node: Node) {
        if self.small_disks.remove(node) {
            self.sim.record(format_args!("enlarge the disk of {node}"));
            self.sim.disk(node).set_capacity(Path::new("/"), LARGE_DISK);
        }
    }

    pub(super) fn check_space(&self) {
        for broker in BROKERS {
            if let Some(path) = self.sim.disk(broker).overflows().first() {
                panic!("background work has filled the disk of {broker}: no space for {path}");
            }
        }
    }
}
