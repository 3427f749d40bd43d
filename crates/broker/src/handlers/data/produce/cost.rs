//! What it costs to check a Produce request. The append has its own budget, and leaves the rest to a worker.

use std::sync::Arc;

use milena_api::{Call, MAX_INLINE_ITEMS};
use milena_protocol::messages::ProduceRequest;
use milena_protocol::{DecodeError, Message, Reader};

use super::ProduceState;
use super::check::FIRST_TOPIC_ID_VERSION;
use crate::handlers::scan::{array_len, has_tags};

/// The bytes of records that count as an item. The largest request of a producer with default settings, 1 MiB, costs half
/// the limit.
pub(super) const BYTES_PER_ITEM: usize = 2048;
/// The items of a write to a log.
pub(super) const WRITE_ITEMS: usize = 4;

/// The items of a request's bytes, or one for each topic and partition if those are more.
pub(super) fn of_request(call: &Call<'_>, _: &Arc<ProduceState>) -> usize {
    // The handler decodes a malformed request up to the same error.
    let mut entries = 0;
    let _ = count_entries(call.body, call.header.version, &mut entries);
    (call.body.len() / BYTES_PER_ITEM).max(entries)
}

/// Counts the topics and partitions, until they are too many for a reactor.
fn count_entries(body: &[u8], version: i16, entries: &mut usize) -> Result<(), DecodeError> {
    const TOO_MANY: usize = MAX_INLINE_ITEMS + 1;

    let is_flexible = version >= ProduceRequest::FLEXIBLE_FROM;
    let mut reader = Reader::new(body);
    // The transactional id, the acks and the timeout.
    reader.opt_string(is_flexible)?;
    reader.take(size_of::<i16>() + size_of::<i32>())?;

    for _ in 0..array_len(&mut reader, is_flexible)?.unwrap_or(0) {
        if version >= FIRST_TOPIC_ID_VERSION {
            reader.uuid()?;
        } else {
            reader.string(is_flexible)?;
        }
        let partitions = array_len(&mut reader, is_flexible)?.unwrap_or(0);
        *entries += 1 + partitions;
        if *entries >= TOO_MANY {
            return Ok(());
        }

        let mut is_tagged = false;
        for _ in 0..partitions {
            reader.i32()?;
            reader.opt_records(is_flexible)?;
            is_tagged = has_tags(&mut reader, is_flexible)?;
            if is_tagged {
                break;
            }
        }
        if is_tagged || has_tags(&mut reader, is_flexible)? {
            *entries = TOO_MANY;
            return Ok(());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
    use milena_protocol::{Records, Writer};

    use super::*;

    fn counted(topics: usize, partitions: usize, version: i16) -> usize {
        let partition = PartitionProduceData { index: 0, records: Some(Records::Bytes(b"records")) };
        let topic = TopicProduceData { partition_data: vec![partition; partitions], ..Default::default() };
        let request = ProduceRequest {
            transactional_id: Some("x".into()),
            topic_data: vec![topic; topics],
            ..Default::default()
        };
        let mut writer = Writer::new();
        request.encode(&mut writer, version).unwrap();

        let mut entries = 0;
        count_entries(&writer.into_bytes(), version, &mut entries).unwrap();
        entries
    }

    #[test]
    fn the_entries_of_each_version_are_counted_up_to_the_limit() {
        for version in 3..=ProduceRequest::MAX_VERSION {
            assert_eq!([counted(3, 5, version), counted(10_000, 0, version)], [18, 1025], "version {version}");
        }
    }
}
