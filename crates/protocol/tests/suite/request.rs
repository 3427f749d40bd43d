//! The link between a request and its response.

use milena_protocol::Request;
use milena_protocol::messages::{ApiVersionsRequest, MetadataRequest, ProduceResponse, SaslHandshakeResponse};
use milena_protocol::{ApiKey, Message};

#[test]
fn responses_report_their_throttle_time() {
    fn of<'a>(message: &impl Message<'a>) -> i32 {
        message.throttle_time_ms()
    }
    assert_eq!(of(&ProduceResponse { throttle_time_ms: 7, ..Default::default() }), 7);
    assert_eq!(of(&SaslHandshakeResponse::default()), 0);
}

fn response_of<R: Request>() -> (&'static str, ApiKey) {
    (<R::Response<'_> as Message<'_>>::NAME, R::KEY)
}

#[test]
fn a_request_knows_its_key_and_its_response() {
    assert_eq!(response_of::<MetadataRequest<'_>>(), ("MetadataResponse", ApiKey::METADATA));
    assert_eq!(response_of::<ApiVersionsRequest<'_>>(), ("ApiVersionsResponse", ApiKey::API_VERSIONS));
}
