//! Kafka's UUIDs.

use milena_protocol::Uuid;

#[test]
fn text_is_unpadded_base64url_and_reads_back() {
    let id = Uuid::from_bytes([0xfb, 0xff, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14]);
    assert_eq!(id.to_string(), "-_8BAgMEBQYHCAkKCwwNDg");
    assert_eq!("-_8BAgMEBQYHCAkKCwwNDg".parse(), Ok(id));
    assert_eq!("-_8BAgMEBQYHCAkKCwwNDg==".parse(), Ok(id));
    assert_eq!(Uuid::ZERO.to_string(), "AAAAAAAAAAAAAAAAAAAAAA");
}

#[test]
fn text_of_another_length_or_alphabet_is_rejected() {
    for text in ["", "AAAA", "AAAAAAAAAAAAAAAAAAAAAAAA", "+_8BAgMEBQYHCAkKCwwNDg", "ééééééééééé"] {
        assert!(text.parse::<Uuid>().is_err(), "{text}");
    }
}

#[test]
fn random_ids_are_version_4_and_never_begin_with_a_hyphen() {
    let mut rng = fastrand::Rng::with_seed(7);
    for _ in 0..2000 {
        let id = Uuid::random(|bytes| rng.fill(bytes));
        assert_eq!((id.to_bytes()[6] >> 4, id.to_bytes()[8] >> 6), (4, 2));
        assert!(!id.is_reserved() && !id.to_string().starts_with('-'), "{id}");
    }
}

#[test]
fn kafkas_order_is_signed() {
    let high = Uuid::from_bytes([0xff; 16]);
    assert!(high > Uuid::ONE && high.kafka_order() < Uuid::ONE.kafka_order());
}
