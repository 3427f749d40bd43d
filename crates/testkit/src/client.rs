//! A blocking client that sends valid or invalid input: whole requests, raw frames, or unframed bytes. Every read has a
//! deadline, and a closed connection is distinguished from a timeout.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::wire;

/// A longer response is a bug in the server under test.
const MAX_REPLY: usize = 256 << 20;

/// The result of waiting on a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A whole frame, without its length.
    Frame(Vec<u8>),
    /// The server closed or reset the connection.
    Closed,
    /// The wait timed out and the connection is still open.
    Silent,
}

/// One connection to a server.
#[derive(Debug)]
pub struct RawClient {
    stream: TcpStream,
    correlation: i32,
    /// The request timeout.
    pub timeout: Duration,
    /// The client id in the request headers.
    pub client_id: String,
}

impl RawClient {
    /// Connects to `addr`.
    ///
    /// # Errors
    /// When the connection cannot be established.
    pub fn connect(addr: SocketAddr) -> Result<Self> {
        Self::over(TcpStream::connect_timeout(&addr, Duration::from_secs(5)).with_context(|| format!("{addr}"))?)
    }

    /// Uses a connected stream.
    ///
    /// # Errors
    /// When the connection is gone.
    pub fn over(stream: TcpStream) -> Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self { stream, correlation: 0, timeout: Duration::from_secs(20), client_id: "test".to_owned() })
    }

    /// Sends bytes as they are.
    ///
    /// # Errors
    /// When the connection is gone.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.set_write_timeout(Some(self.timeout))?;
        self.stream.write_all(bytes)?;
        Ok(())
    }

    /// Sends one frame: the length, then `payload`.
    ///
    /// # Errors
    /// When the connection is gone.
    pub fn send_frame(&mut self, payload: &[u8]) -> Result<()> {
        self.send_bytes(&wire::framed(payload))
    }

    /// Waits up to `wait` for the next event.
    ///
    /// # Errors
    /// When a response has an invalid length or is truncated.
    pub fn next_event(&mut self, wait: Duration) -> Result<Event> {
        let until = Instant::now() + wait;
        let mut length = [0; 4];
        match self.read_full(&mut length, until)? {
            Filled::Whole => {}
            Filled::Closed(0) => return Ok(Event::Closed),
            Filled::Late(0) => return Ok(Event::Silent),
            other => bail!("a response ended inside its length prefix: {other:?}"),
        }
        let length = usize::try_from(i32::from_be_bytes(length)).context("negative response length")?;
        if length > MAX_REPLY {
            bail!("a response of {length} bytes");
        }
        let mut frame = vec![0; length];
        match self.read_full(&mut frame, until.max(Instant::now() + Duration::from_secs(10)))? {
            Filled::Whole => Ok(Event::Frame(frame)),
            other => bail!("a response of {length} bytes is truncated: {other:?}"),
        }
    }

    /// The reaction to a request that may have no response. This sends ApiVersions, and returns [`Event::Silent`] if that
    /// is answered first. The server has then processed the request.
    ///
    /// # Errors
    /// When neither a response nor the end of the connection arrives within the request timeout.
    pub fn reaction(&mut self) -> Result<Event> {
        // This fails if the server has closed the connection.
        let _ = self.send("ApiVersions", 0, &serde_json::json!({}));
        match self.next_event(self.timeout)? {
            Event::Frame(frame) if frame.starts_with(&self.correlation.to_be_bytes()) => Ok(Event::Silent),
            Event::Silent => bail!("no response within {:?}", self.timeout),
            event => Ok(event),
        }
    }

    /// Reads the next frame within the request timeout.
    ///
    /// # Errors
    /// When the connection closes or the read times out.
    pub fn next_frame(&mut self) -> Result<Vec<u8>> {
        match self.next_event(self.timeout)? {
            Event::Frame(frame) => Ok(frame),
            Event::Closed => bail!("the server closed the connection"),
            Event::Silent => bail!("no response within {:?}", self.timeout),
        }
    }

    /// Sends a request with a JSON body and returns its correlation id. Does not read the response.
    ///
    /// # Errors
    /// When the body does not match the schema, or the connection is gone.
    pub fn send(&mut self, api: &str, version: i16, body: &Value) -> Result<i32> {
        self.correlation += 1;
        let request = wire::request(api, version, self.correlation, Some(&self.client_id), body)?;
        self.send_frame(&request)?;
        Ok(self.correlation)
    }

    /// Reads the response to an earlier request and returns its body as JSON.
    ///
    /// # Errors
    /// When no response arrives, its correlation id is wrong, or it cannot be decoded.
    pub fn receive(&mut self, api: &str, version: i16, correlation: i32) -> Result<Value> {
        let frame = self.next_frame()?;
        let reply = wire::response(api, version, &frame)?;
        if reply.correlation != correlation {
            bail!("{api} v{version}: correlation id {} instead of {correlation}", reply.correlation);
        }
        if reply.trailing != 0 {
            bail!("{api} v{version}: {} bytes after the response", reply.trailing);
        }
        Ok(reply.body)
    }

    /// Sends a request and returns its response.
    ///
    /// # Errors
    /// As [`Self::send`] and [`Self::receive`].
    pub fn call(&mut self, api: &str, version: i16, body: &Value) -> Result<Value> {
        let correlation = self.send(api, version, body)?;
        self.receive(api, version, correlation).with_context(|| format!("{api} v{version}"))
    }

    fn read_full(&mut self, buffer: &mut [u8], until: Instant) -> Result<Filled> {
        let mut at = 0;
        while at < buffer.len() {
            let left = until.saturating_duration_since(Instant::now());
            // Buffered bytes are read even after the deadline, because this thread may have been descheduled.
            self.stream.set_read_timeout(Some(left.max(Duration::from_micros(1))))?;
            match self.stream.read(&mut buffer[at..]) {
                Ok(0) => return Ok(Filled::Closed(at)),
                Ok(n) => at += n,
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {
                    if left.is_zero() {
                        return Ok(Filled::Late(at));
                    }
                }
                Err(e) if matches!(e.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
                    return Ok(Filled::Closed(at));
                }
                Err(e) => return Err(e.into()),
            }
        }
        Ok(Filled::Whole)
    }
}

#[derive(Debug)]
enum Filled {
    Whole,
    Closed(usize),
    Late(usize),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_that_has_arrived_needs_no_wait() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = RawClient::connect(listener.local_addr().unwrap()).unwrap();
        assert_eq!(client.next_event(Duration::ZERO).unwrap(), Event::Silent);
        listener.accept().unwrap().0.write_all(&wire::framed(b"x")).unwrap();
        client.stream.set_read_timeout(None).unwrap();
        client.stream.peek(&mut [0]).unwrap();
        assert_eq!(client.next_event(Duration::ZERO).unwrap(), Event::Frame(b"x".into()));
    }
}
