//! An encoded request to the controller.

use std::borrow::Cow;
use std::sync::Arc;

use milena_acl::Caller;
pub use milena_metadata::RequestError;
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
    /// The client that sent it.
    pub sender: Sender,
}

/// The client behind a request. The listener has checked the operations that the API needs on the cluster.
#[derive(Debug, Clone)]
pub struct Sender {
    /// The client's permissions.
    pub caller: Caller,
    /// The type of its principal.
    pub principal_type: Cow<'static, str>,
    /// Its user name and client id, if quotas apply to it.
    pub client: Option<(String, String)>,
    /// The name of the listener that it has connected to.
    pub listener: Option<Arc<str>>,
}

impl Sender {
    /// The node itself.
    pub const NODE: Self =
        Self { caller: Caller::UNRESTRICTED, principal_type: Cow::Borrowed("User"), client: None, listener: None };

    /// The type and the name of its principal.
    pub(crate) fn principal(&self) -> (&str, &str) {
        (&self.principal_type, self.client.as_ref().map_or("", |(user, _)| user))
    }
}

/// A principal's type and name as tokens and ACLs store them.
pub(crate) fn principal_text((kind, name): (&str, &str)) -> String {
    format!("{kind}:{name}")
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
