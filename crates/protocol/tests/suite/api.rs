//! API keys, version ranges and header versions.

use milena_protocol::{ApiKey, api_info, apis, request_header_version, response_header_version};

#[test]
fn keys_without_versions_have_a_name_and_no_info() {
    assert_eq!(ApiKey::LEADER_AND_ISR.name(), "LeaderAndIsr");
    assert_eq!(apis().count(), 91);
    for key in [-1, 4, 5, 6, 7, 95, i16::MAX] {
        assert_eq!(api_info(ApiKey(key)), None);
        assert_eq!(request_header_version(ApiKey(key), 0), None);
    }
}

#[test]
fn the_api_table_is_indexed_by_key() {
    assert!(apis().all(|info| api_info(info.key) == Some(info)));
}

#[test]
fn only_init_producer_id_has_an_unstable_version() {
    let unstable: Vec<_> = apis().filter(|info| info.stable_max() != info.max).map(|info| info.key).collect();
    assert_eq!(unstable, [ApiKey::INIT_PRODUCER_ID]);
}

#[test]
fn api_versions_responses_keep_the_old_header() {
    assert_eq!(request_header_version(ApiKey::API_VERSIONS, 3), Some(2));
    assert_eq!(response_header_version(ApiKey::API_VERSIONS, 3), Some(0));
    assert_eq!(response_header_version(ApiKey::METADATA, 9), Some(1));
    assert_eq!(response_header_version(ApiKey::METADATA, 8), Some(0));
}

#[test]
fn an_api_flexible_from_its_oldest_version_has_the_new_header_in_every_version() {
    assert_eq!(request_header_version(ApiKey::DESCRIBE_CLUSTER, -1), Some(2));
    assert_eq!(request_header_version(ApiKey::SASL_HANDSHAKE, i16::MAX - 1), Some(1));
    assert_eq!(request_header_version(ApiKey::PRODUCE, 2), Some(1));
}
