//! Counts the records that wait for their next delivery.

use std::sync::atomic::{AtomicI64, Ordering};

use milena_metrics::{Collector, Exposition};

/// The waiting records of all groups. Clients choose the groups, so a label for them would have no limit.
#[derive(Default)]
pub(crate) struct WaitingRecords(AtomicI64);

impl WaitingRecords {
    /// Replaces one share partition's part of the sum.
    pub(super) fn update(&self, part: &mut i64, count: i64) {
        self.0.fetch_add(count - std::mem::replace(part, count), Ordering::Relaxed);
    }
}

impl Collector for WaitingRecords {
    fn collect(&self, out: &mut Exposition) {
        let help = "Records of share groups that wait for their next delivery.";
        out.gauge("milena_share_waiting_records", help).value(self.0.load(Ordering::Relaxed));
    }
}
