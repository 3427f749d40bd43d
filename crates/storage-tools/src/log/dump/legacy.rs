//! Dumps messages in formats 0 and 1. A record batch with a corrupt magic byte may also be read as one.

use std::io::Write;

use anyhow::{Context, Result};
use milena_records::legacy::{LegacyMessage, LegacyRecord};

use super::batches::Entry;
use super::records::{codec_name, time_name};

/// Parses the bytes of an entry as a message.
pub(super) fn view<'b>(bytes: &'b [u8], entry: &Entry) -> Result<LegacyMessage<'b>> {
    LegacyMessage::unchecked(bytes)
        .with_context(|| format!("reading a message of {} bytes at position {}", entry.size, entry.position))
}

fn type_name(message: &LegacyMessage<'_>) -> &'static str {
    message.header().timestamp_type().map_or("NoTimestampType", time_name)
}

/// Prints the line for a plain or wrapper message.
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

/// Prints the offset, timestamp and sizes of a record in `message`.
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

#[cfg(test)]
mod tests {
    use super::super::Findings;
    use super::super::decoders::{Decoder, Parser};
    use super::super::records::{Options, dump};

    #[test]
    fn messages_and_wrappers_are_printed_as_kafka_prints_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("00000000000000000000.log");
        std::fs::write(&path, include_bytes!("../../../../records/tests/data/legacy.log")).unwrap();
        let options = Options { deep: true, contents: true, metadata: true, max_bytes: i32::MAX };
        let parser = Parser::Plain { key: Decoder::Text, value: Decoder::Text, shows_secrets: false };
        let mut out = Vec::new();
        dump(&path, &options, &parser, &mut out, &mut Findings::default()).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), include_str!("../../../../records/tests/data/legacy.dump"));
    }
}
