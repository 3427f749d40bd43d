//! Maps each request type to its response type, for generic client code.

use crate::api::ApiKey;
use crate::error::EncodeError;
use crate::message::Message;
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
    ($($request:ident $($lt:lifetime)? $response:ident $($rt:lifetime)?;)*) => {$(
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
    )*};
}

include!(concat!(env!("OUT_DIR"), "/request.rs"));
