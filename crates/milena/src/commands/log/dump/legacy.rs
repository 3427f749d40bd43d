//! The lines of messages in formats 0 and 1. A record batch whose magic is damaged looks like one.

use std::io::Write;

use anyhow::{Context, Result};
use milena_records::legacy::{LegacyMessage, LegacyRecord};

use super::batches::Entry;
use super::records::{codec_name, time_name};

/// The bytes of an entry as a message.
pub(super) fn view<'b>(bytes: &'b [u8], entry: &Entry) -> Result<LegacyMessage<'b>> {
    LegacyMessage::unchecked(bytes)
        .with_context(|| format!("a message of {} bytes at position {}", entry.size, entry.position))
}

fn type_name(message: &LegacyMessage<'_>) -> &'static str {
    message.header().timestamp_type().map_or("NoTimestampType", time_name)
}

/// The line of a message or a wrapper.
pub(super) fn batch_line(message: &LegacyMessage<'_>, entry: &Entry, out: &mut dyn Write) -> Result<()> {
    let header = message.header();
    write!(out, "offset: {}", header.offset)?;
    let codec = codec_name(header.compression(), header.attributes)?;
    writeln!(
        out,
        " position: {} {}: {} size: {} magic: {} compresscodec: {codec} crc: {} isvalid: {}",
        entry.position,
        type_name(message),
        header.timestamp,
        entry.size,
        header.magic,
        header.crc,
        message.verify_crc().is_ok(),
    )?;
    Ok(())
}

/// Offset, time and sizes of a record of `message`.
pub(super) fn metadata(message: &LegacyMessage<'_>, record: &LegacyRecord<'_>, out: &mut dyn Write) -> Result<()> {
    let size = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len() as i64);
    write!(
        out,
        "| offset: {} {}: {} keySize: {} valueSize: {} isValid: {} crc: {}",
        record.offset,
        type_name(message),
        record.timestamp,
        size(record.key),
        size(record.value),
        record.message.verify_crc().is_ok(),
        record.message.header().crc,
    )?;
    Ok(())
}
