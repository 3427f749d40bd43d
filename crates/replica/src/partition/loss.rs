//! Reports committed records that the leader lacks, and the `*.cut` files that may be their last copy.

use std::ops::Range;
use std::sync::Arc;

use milena_log::{counted, kept_bytes};
use milena_types::{Condition, Offset};

use super::Partition;

impl Partition {
    /// Call when a leader was elected without these committed offsets.
    pub(crate) fn report_loss(&self, Range { start, end }: Range<Offset>) {
        tracing::error!(partition = %self, from = start.0, to = end.0, "the leader lacks committed records");
        let detail = format!("a leader was elected without the committed offsets {start} to {}", end - 1);
        self.set_condition(Condition::Lost, detail);
    }

    /// Sets or clears [`Condition::Kept`], by listing the log's directory.
    pub(crate) fn check_kept_files(&self) {
        let log = self.log();
        let disk = Arc::clone(log.disk());
        let dir = log.dir().to_owned();
        drop(log);
        match kept_bytes(&*disk, &dir) {
            Ok(0) => _ = self.clear_condition(Condition::Kept),
            Ok(bytes) => {
                let detail = format!("{} in {}", counted(bytes, "byte", "bytes"), dir.join("*.cut").display());
                self.set_condition(Condition::Kept, detail);
            }
            // The log may have been moved or deleted a moment ago.
            Err(error) => tracing::debug!(partition = %self, %error, "the kept files can't be listed"),
        }
    }
}
