//! Fuzzing entry points. The input selects a message, a version and a body. Nothing may panic, and encoded output must
//! round-trip to the same bytes.

use crate::catalog::{ENTRIES, Entry};
use crate::error::DecodeError;
use crate::framing::decode_request_header;
use crate::metadata_record::{MetadataRecord, RemoteLogRecord};
use crate::writer::Writer;

/// The first two bytes select the message, the third its version, and the rest is the body. Numbers past the catalog
/// select the decoders that detect the message type themselves.
pub fn fuzz_decode(data: &[u8]) {
    let Some(([high, low, version], body)) = data.split_first_chunk() else { return };
    let number = usize::from(u16::from_be_bytes([*high, *low])) % (ENTRIES.len() + 3);
    match number.checked_sub(ENTRIES.len()) {
        None => {
            let entry = &ENTRIES[number];
            let versions = entry.max - entry.min + 1;
            check_body(entry, entry.min + i16::from(*version) % versions, body);
        }
        Some(0) => drop(decode_request_header(body)),
        Some(1) => {
            check_record(MetadataRecord::decode_framed(body), |record, w, version| record.encode_framed(w, version))
        }
        Some(_) => {
            check_record(RemoteLogRecord::decode_framed(body), |record, w, version| record.encode_framed(w, version))
        }
    }
}

/// Decodes and re-encodes `body`. If that succeeds, transcodes the output again and compares both outputs.
///
/// # Panics
/// When the output does not round-trip.
pub fn check_body(entry: &Entry, version: i16, body: &[u8]) {
    let mut first = Writer::new();
    match (entry.transcode)(body, version, &mut first) {
        Ok(done) if done.encoded.is_ok() => {}
        Ok(_) | Err(_) => return,
    }
    let mut second = Writer::new();
    let done = (entry.transcode)(&first.buf, version, &mut second);
    let sound = done.is_ok_and(|done| done.left == 0 && done.encoded.is_ok());
    assert!(sound && first == second, "{} v{version}: {:?} became {done:?} {:?}", entry.name, first.buf, second.buf);
}

fn check_record<R>(
    decoded: Result<(R, i16), DecodeError>,
    encode: impl Fn(&R, &mut Writer, i16) -> Result<(), crate::EncodeError>,
) {
    if let Ok((record, version)) = decoded {
        // Encoding can fail only if replacing invalid UTF-8 made a string too long.
        let _ = encode(&record, &mut Writer::new(), version);
    }
}
