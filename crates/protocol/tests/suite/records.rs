//! The records field.

use milena_protocol::Records;

#[test]
fn decoded_records_report_their_range_in_the_frame() {
    let frame = [0u8; 10];
    let other = [0u8; 10];
    assert_eq!(Records::Bytes(&frame[3..7]).range_in(&frame), Some(3..7));
    assert_eq!(Records::Bytes(&frame[10..]).range_in(&frame), Some(10..10));
    assert_eq!(Records::Bytes(&frame[3..7]).range_in(&frame[5..]), None);
    assert_eq!(Records::Bytes(&other[..]).range_in(&frame[2..4]), None);
    assert_eq!(Records::Gap(4).range_in(&frame), None);
}
