//! Counts a consumer's Fetch in the [list of clients](milena_api::clients).

use milena_api::clients::{Activity, Use};
use milena_protocol::{ErrorCode, Uuid};

use super::context::Fetch;
use super::read::PartitionRead;
use super::sessions::FetchPartitions;

#[inline]
pub(super) fn record(fetch: &Fetch, is_incremental: bool, partitions: &mut FetchPartitions, reads: &[PartitionRead]) {
    let Some(mut recorder) = fetch.client.recorder() else { return };

    // A session may have many quiet topics, which need not be marked as seen with each response.
    let marks_all = !is_incremental || recorder.is_due();
    if marks_all && is_incremental {
        for slot in partitions.parked_topics() {
            recorder.row(Use { topic: slot.topic.id, activity: Activity::Reads }, fetch.version);
        }
    }

    for (slot, read) in partitions.slots().iter().zip(reads) {
        let has_failed = read.error != ErrorCode::NONE;
        if !marks_all && !has_failed && read.slice.is_none() {
            continue;
        }

        let topic = if has_failed && slot.is_unknown() { Uuid::ZERO } else { slot.topic.id };
        let Some(usage) = recorder.row(Use { topic, activity: Activity::Reads }, fetch.version) else { continue };
        usage.bytes += read.len() as u64;
        if has_failed {
            usage.fail(read.error);
        }
    }
}
