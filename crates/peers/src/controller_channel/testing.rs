//! A controller for tests.

use std::sync::Arc;

use milena_protocol::{ErrorCode, Message, Writer, framing};

use super::{ControllerTransport, TransportFuture};

/// Responds with what a function returns for the request frame.
pub struct Scripted<F>(F);

impl<M: Message<'static>, F: Fn(&[u8]) -> Result<M, ErrorCode> + Send + Sync> Scripted<F> {
    /// A controller with this function.
    pub fn new(respond: F) -> Arc<Self> {
        Arc::new(Self(respond))
    }
}

impl<M: Message<'static>, F: Fn(&[u8]) -> Result<M, ErrorCode> + Send + Sync> ControllerTransport for Scripted<F> {
    fn send(&self, frame: Vec<u8>) -> TransportFuture<'_> {
        let ((header, _), mut out) = (framing::decode_request_header(&frame).unwrap(), Writer::new());
        let response = self.0(&frame).map(|response| {
            framing::encode_response(&mut out, header.correlation_id, header.request_api_version, &response).unwrap();
            out.into_bytes().split_off(size_of::<i32>())
        });
        Box::pin(std::future::ready(response))
    }
}
