//! Maps each request type to its response type, for generic client code.

use crate::api::ApiKey;
use crate::error::EncodeError;
use crate::message::Message;
use crate::reader::Reader;
use crate::writer::Writer;
use crate::{framing, messages};

/// A request type with its response type.
pub trait Request {
    /// The API key.
    const KEY: ApiKey;

    /// The response type. It borrows from the bytes that it is decoded from.
    type Response<'r>: Message<'r>;

    /// Appends the whole request: size, header, body.
    ///
    /// # Errors
    /// As [`framing::encode_request`].
    fn encode_request(
        &self,
        w: &mut Writer,
        correlation_id: i32,
        client_id: Option<&str>,
        version: i16,
    ) -> Result<(), EncodeError>;
}

macro_rules! requests {
    ($($request:ident $($lt:lifetime)? $response:ident $($rt:lifetime)?;)*) => {
        /// Whether the arrays in the body of a request have more than `limit` elements together. Each takes many times its
        /// encoded size once it is decoded and answered. Other defects are left to whoever decodes the request.
        pub fn has_more_elements(key: ApiKey, version: i16, body: &[u8], limit: usize) -> bool {
            // An element takes at least a byte.
            body.len() > limit && Reader::exceeds(body, limit, |reader| match Some(key.0) {
                $(messages::$request::API_KEY => messages::$request::decode(reader, version).map(drop),)*
                _ => Ok(()),
            })
        }

        $(
        impl Request for messages::$request $(<$lt>)? {
            const KEY: ApiKey = ApiKey(messages::$request::API_KEY.expect("every request has a key"));

            type Response<'r> = messages::$response $(<$rt>)?;

            #[inline]
            fn encode_request(
                &self,
                w: &mut Writer,
                correlation_id: i32,
                client_id: Option<&str>,
                version: i16,
            ) -> Result<(), EncodeError> {
                framing::encode_request(w, correlation_id, client_id, version, self)
            }
        }
        )*
    };
}

include!(concat!(env!("OUT_DIR"), "/request.rs"));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};

    #[test]
    fn structs_and_numbers_count_together() {
        let topic = TopicPartitions { topic: "t".into(), partitions: vec![0; 4].into() };
        let request = ElectLeadersRequest { topic_partitions: Some(vec![topic; 3]), ..Default::default() };
        let mut body = Writer::new();
        request.encode(&mut body, 2).unwrap();
        let body = body.into_bytes();

        let exceeds = [2, 14, 15].map(|limit| has_more_elements(ApiKey::ELECT_LEADERS, 2, &body, limit));

        assert_eq!(exceeds, [true, true, false]);
    }
}
