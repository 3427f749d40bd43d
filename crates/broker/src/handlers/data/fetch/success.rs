//! Encodes the usual Fetch response, without an error or a tagged field, directly from the reads. Building the generated
//! message first would take more instructions than the encoding.

use milena_protocol::{EncodeError, ErrorCode, Records, Writer};
use milena_replica::partition::Isolation;
use milena_types::BrokerId;

use super::context::{FIRST_TOPIC_ID_VERSION, Fetch};
use super::read::PartitionRead;
use super::sessions::Slot;

const NO_TAGGED_FIELDS: u32 = 0;
const NULL_ARRAY: u32 = 0;
const NOT_THROTTLED: i32 = 0;

/// The content of a response.
pub(super) struct Content<'r> {
    pub fetch: &'r Fetch,
    pub session_id: i32,
    pub slots: &'r [Slot],
    /// One for each slot.
    pub reads: &'r [PartitionRead],
    /// The indexes of the slots to respond with.
    pub listed: &'r [usize],
}

/// Whether the response names topics by id, and has no error, no redirection, no write time and no entry in the request log.
pub(super) fn applies(&Content { fetch, reads, listed, .. }: &Content<'_>) -> bool {
    let is_plain = |read: &PartitionRead| read.error == ErrorCode::NONE && !read.is_redirected() && read.written_ms < 0;
    fetch.version >= FIRST_TOPIC_ID_VERSION && fetch.logged.is_none() && listed.iter().all(|&at| is_plain(&reads[at]))
}

/// Encodes the response with its header. `records` takes the index of a slot.
pub(super) fn encode<'r>(
    &Content { fetch, session_id, slots, reads, listed }: &Content<'_>,
    records: impl Fn(usize) -> Records<'r>,
    writer: &mut Writer,
) -> Result<(), EncodeError> {
    writer.i32(fetch.correlation_id);
    writer.uvarint(NO_TAGGED_FIELDS);

    writer.i32(NOT_THROTTLED);
    writer.i16(ErrorCode::NONE.0);
    writer.i32(session_id);

    let topics = || listed.chunk_by(|&at, &next| slots[at].topic == slots[next].topic);
    array_length(writer, topics().count());
    for partitions in topics() {
        writer.uuid(slots[partitions[0]].topic.id);
        array_length(writer, partitions.len());

        for &at in partitions {
            let read = &reads[at];
            writer.i32(slots[at].index);
            writer.i16(ErrorCode::NONE.0);
            writer.i64(read.high_watermark);
            writer.i64(read.last_stable_offset);
            writer.i64(read.log_start);

            if fetch.isolation() == Isolation::Committed {
                array_length(writer, read.aborted.len());
                for aborted in &read.aborted {
                    writer.i64(aborted.producer_id);
                    writer.i64(aborted.first_offset.0);
                    writer.uvarint(NO_TAGGED_FIELDS);
                }
            } else {
                writer.uvarint(NULL_ARRAY);
            }

            writer.i32(BrokerId::to_wire(read.preferred_replica));
            writer.records(true, &records(at))?;
            writer.uvarint(NO_TAGGED_FIELDS);
        }
        writer.uvarint(NO_TAGGED_FIELDS);
    }
    writer.uvarint(NO_TAGGED_FIELDS);
    Ok(())
}

/// An array whose length does not fit exceeds the frame limit, so its response is never sent.
#[inline]
fn array_length(writer: &mut Writer, length: usize) {
    writer.uvarint((length + 1) as u32);
}
