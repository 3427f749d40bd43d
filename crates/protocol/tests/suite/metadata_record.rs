//! Framed metadata records.

use milena_protocol::MetadataRecord;
use milena_protocol::messages::TopicRecord;
use milena_protocol::{DecodeError, Uuid, Writer};

fn framed(record: &MetadataRecord<'_>) -> Vec<u8> {
    let mut w = Writer::new();
    record.encode_framed(&mut w, 0).unwrap();
    w.into_bytes()
}

#[test]
fn a_framed_record_reads_back_with_its_version() {
    let record = MetadataRecord::from(TopicRecord { name: "t".into(), topic_id: Uuid::ONE });
    let bytes = framed(&record);
    assert_eq!(bytes[..3], [1, 2, 0]);
    assert_eq!(MetadataRecord::decode_framed(&bytes), Ok((record, 0)));
}

#[test]
fn unknown_types_versions_and_frames_give_distinct_errors() {
    let decode = |bytes: &'static [u8]| MetadataRecord::decode_framed(bytes).unwrap_err();
    assert_eq!(decode(&[1, 99, 0, 0]), DecodeError::UnknownRecordType(99));
    assert_eq!(decode(&[1, 0xff, 0xff, 0xff, 0xff, 0x0f, 0]), DecodeError::UnknownRecordType(u32::MAX));
    assert_eq!(decode(&[0, 20, 0, 0]), DecodeError::FrameVersion(0));
    assert_eq!(decode(&[1, 20, 0, 0, 7]), DecodeError::TrailingBytes(1));
    assert_eq!(decode(&[1, 20, 9, 0]), DecodeError::UnsupportedVersion { message: "NoOpRecord", version: 9 });
}
