//! Encoding and decoding of frames.

use milena_protocol::framing::{decode_request_header, encode_request, encode_response};
use milena_protocol::messages::{EndTxnMarker, MetadataRequest, ProduceResponse, RequestHeader};
use milena_protocol::{DecodeError, EncodeError, Writer};

#[test]
fn a_request_frame_has_the_length_in_its_prefix() {
    let mut w = Writer::over(vec![7]);
    encode_request(&mut w, 5, Some("me"), 12, &MetadataRequest::default()).unwrap();
    let size = i32::from_be_bytes(w.buf[1..5].try_into().unwrap());
    assert_eq!(size as usize, w.buf.len() - 5);
    let (header, r) = decode_request_header(&w.buf[5..]).unwrap();
    let expected =
        RequestHeader { request_api_key: 3, request_api_version: 12, correlation_id: 5, client_id: Some("me".into()) };
    assert_eq!((header, r.rest()[0]), (expected, 1));
}

#[test]
fn a_message_that_cannot_be_written_leaves_nothing_behind() {
    let mut w = Writer::over(vec![7]);
    let request = MetadataRequest { topics: None, ..Default::default() };
    let null = EncodeError::UnexpectedNull { field: "MetadataRequest.Topics" };
    assert_eq!(encode_request(&mut w, 5, None, 0, &request), Err(null));
    let missing = EncodeError::UnsupportedVersion { message: "ProduceResponse", version: 99 };
    assert_eq!(encode_response(&mut w, 5, 99, &ProduceResponse::default()), Err(missing));
    let no_api = EncodeError::UnsupportedVersion { message: "EndTxnMarker", version: 0 };
    assert_eq!(encode_response(&mut w, 5, 0, &EndTxnMarker::default()), Err(no_api));
    assert_eq!(w.buf, [7]);
}

#[test]
fn a_truncated_header_is_rejected() {
    for len in 0..10 {
        let frame = &[0, 3, 0, 12, 0, 0, 0, 1, 0, 1][..len];
        assert!(matches!(decode_request_header(frame), Err(DecodeError::Truncated { .. })), "{len}");
    }
}
