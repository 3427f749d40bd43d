//! An encoded request to the controller.

use milena_protocol::{ApiKey, DecodeError, EncodeError, Message, Reader, Writer};

/// A request without its header.
#[derive(Debug, Clone)]
pub struct Request {
    /// The API.
    pub key: ApiKey,
    /// Version of the request, and so of the response.
    pub version: i16,
    /// The encoded body.
    pub body: Box<[u8]>,
}

/// Why a request gets no response. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request is malformed, or the controller does not serve its API.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The response is too large, or cannot be represented in the request's version.
    #[error(transparent)]
    Encode(#[from] EncodeError),
}

impl Request {
    /// Decodes the body.
    ///
    /// # Errors
    /// When the body is not a valid `M` of the request's version.
    pub fn decode<'a, M: Message<'a>>(&'a self) -> Result<M, DecodeError> {
        M::decode(&mut Reader::new(&self.body), self.version)
    }

    /// Encodes the body of the response.
    ///
    /// # Errors
    /// When the request's version cannot represent the response.
    pub fn encode_response<'r>(&self, response: &impl Message<'r>) -> Result<Vec<u8>, EncodeError> {
        let mut writer = Writer::new();
        response.encode(&mut writer, self.version)?;
        Ok(writer.into_bytes())
    }
}
