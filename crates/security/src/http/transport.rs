//! The layer above TCP. ureq's own connectors take no rustls configuration, and use a proxy only as a tunnel.

use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

use rustls::{ClientConfig, ClientConnection};
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

#[derive(Debug)]
pub(super) struct StreamConnector {
    pub(super) tls: Option<Arc<ClientConfig>>,
    /// The scheme and the host that a proxy needs before the path (RFC 9112, section 3.2.2).
    pub(super) origin: Option<String>,
}

impl<In: Transport> Connector<In> for StreamConnector {
    type Out = Stream;

    fn connect(&self, details: &ConnectionDetails<'_>, tcp: Option<In>) -> Result<Option<Stream>, Error> {
        let Some(tcp) = tcp else { return Ok(None) };
        let mut tls = None;
        if details.needs_tls() {
            let config = self.tls.clone().ok_or(Error::TlsRequired)?;
            let (config, name) = crate::tls::for_host(config, details.uri.host().unwrap_or_default());
            tls = Some(ClientConnection::new(config, name)?);
        }
        Ok(Some(Stream {
            socket: TransportAdapter::new(tcp.boxed(), details.current_time.clone()),
            tls,
            origin: self.origin.clone(),
            buffers: LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size()),
        }))
    }
}

pub(super) struct Stream {
    socket: TransportAdapter,
    tls: Option<ClientConnection>,
    /// Taken by the request line.
    origin: Option<String>,
    buffers: LazyBuffers,
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stream")
    }
}

impl Transport for Stream {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, length: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.socket.set_timeout(timeout);
        let output = &self.buffers.output()[..length];
        Ok(match (&mut self.tls, self.origin.take()) {
            (Some(tls), _) => rustls::Stream::new(tls, &mut self.socket).write_all(output),
            (None, Some(origin)) => {
                let (method, rest) = output.split_at(output.iter().take_while(|byte| **byte != b'/').count());
                self.socket.write_all(&[method, origin.as_bytes(), rest].concat())
            }
            (None, None) => self.socket.write_all(output),
        }?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.socket.set_timeout(timeout);
        let input = self.buffers.input_append_buf();
        let read = match &mut self.tls {
            Some(tls) => rustls::Stream::new(tls, &mut self.socket).read(input),
            None => self.socket.read(input),
        };
        let length = match read {
            // As in Java, a body without a length may end without `close_notify`. Truncated JSON does not parse.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
            read => read?,
        };
        self.buffers.input_appended(length);
        Ok(length > 0)
    }

    /// Connections are not reused.
    fn is_open(&mut self) -> bool {
        false
    }

    fn is_tls(&self) -> bool {
        self.tls.is_some()
    }
}
