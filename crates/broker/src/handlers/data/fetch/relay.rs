//! The pointers of a response to a relay fetcher, and the count of the bytes that cross racks.

use milena_protocol::messages::fetch_response::RelayPointer;
use milena_replica::fetcher::RelayMode;
use milena_replica::partition::FULL_OBJECT_BYTES;
use milena_types::Route;
use rustc_hash::FxHashMap;

use super::read::Read;
use super::sessions::Slot;

/// Limit on the records that one response points to, unless they are in one object. It fits any follower's buffer.
const MAX_POINTED_BYTES: usize = 4 * FULL_OBJECT_BYTES;

/// Sorts the pointers by object, and drops whole objects, so that a follower downloads each of them once.
pub(super) fn keep_oldest_objects(pointers: &mut Vec<RelayPointer>) {
    pointers.sort_unstable_by_key(|pointer| (pointer.object, pointer.position));

    let mut kept = 0;
    let mut bytes = 0;
    for of_object in pointers.chunk_by(|one, other| one.object == other.object) {
        let last = &of_object[of_object.len() - 1];
        bytes += (last.position - of_object[0].position) as usize + last.length as usize;
        if kept > 0 && bytes > MAX_POINTED_BYTES {
            break;
        }
        kept += of_object.len();
    }
    pointers.truncate(kept);
}

/// Counts a response to a follower in another rack.
pub(super) fn count(mode: RelayMode, slots: &[Slot], read: &Read) {
    let unrelayed = match mode {
        RelayMode::Off | RelayMode::Idle => Route::Off,
        RelayMode::Pointers => Route::CatchUp,
        RelayMode::Fallback => Route::DownloadFailed,
    };

    // The partitions of a topic share their counters.
    let mut pointed = FxHashMap::<_, usize>::default();
    for pointer in &read.pointers {
        *pointed.entry(pointer.topic_id).or_default() += pointer.length as usize;
    }

    for (slot, read) in slots.iter().zip(&*read.partitions).filter(|(_, read)| read.has_records()) {
        let route = read.route.unwrap_or(unrelayed);
        let bytes = if route == Route::Store { pointed.remove(&slot.topic.id).unwrap_or(0) } else { read.len() };
        if let Ok(partition) = &slot.partition {
            partition.traffic().count_cross_rack(route, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_points_to_whole_objects_and_to_at_least_one() {
        let kept = |given: &[(i64, i64, i32)]| {
            let pointer = |&(object, at, mib): &(i64, i64, i32)| RelayPointer {
                object,
                position: at << 20,
                length: mib << 20,
                ..RelayPointer::default()
            };
            let mut pointers = given.iter().map(pointer).collect();
            keep_oldest_objects(&mut pointers);
            Vec::from_iter(pointers.iter().map(|it| it.object))
        };
        assert_eq!(kept(&[(2, 0, 4), (3, 0, 1), (1, 9, 8), (2, 4, 4)]), [1, 2, 2]);
        assert_eq!(kept(&[(1, 0, 8), (2, 0, 1), (2, 8, 1)]), [1]);
        assert_eq!(kept(&[(1, 0, 30), (1, 30, 1), (2, 0, 1)]), [1, 1]);
    }
}
