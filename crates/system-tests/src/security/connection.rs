//! A connection whose end is an outcome and not a failure. TLS goes through `openssl s_client`, so that the server is
//! not tested against its own library.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::client::{Event, RawClient};
use milena_testkit::wire;
use rustix::net::{AddressFamily, SocketType};
use serde_json::Value;

use super::fixtures::Fixtures;
use super::responses::error;

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// The error of an exchange that the server ended by closing the connection.
#[derive(Debug)]
struct Closed;

impl std::fmt::Display for Closed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the server closed the connection")
    }
}

impl std::error::Error for Closed {}

/// Replaces the error of a closed connection with `outcome`.
pub(super) fn if_closed(outcome: impl Into<Value>, result: Result<Value>) -> Result<Value> {
    result.or_else(|error| if error.is::<Closed>() { Ok(outcome.into()) } else { Err(error) })
}

/// An OpenSSL client that verifies the server's certificate and address.
pub(super) fn s_client(fixtures: &Fixtures, addr: SocketAddr, options: &str) -> Command {
    let verify = format!("-CAfile ca.crt -no-CApath -no-CAstore -verify_return_error -verify_ip {}", addr.ip());
    fixtures.command("openssl", &format!("s_client -nocommands -connect {addr} {verify} {options}"))
}

/// A plaintext or TLS connection to a server.
pub struct Connection {
    pub(super) raw: RawClient,
    pub(super) client_id: String,
    openssl: Option<Child>,
}

impl Connection {
    /// Connects without TLS.
    pub fn open(addr: SocketAddr) -> Result<Self> {
        Self::over(TcpStream::connect(addr)?, None)
    }

    /// Connects from the loopback address `127.0.0.<host>`.
    pub(super) fn open_from(host: u8, addr: SocketAddr) -> Result<Self> {
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        rustix::net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, host), 0))?;
        rustix::net::connect(&socket, &addr)?;
        Self::over(socket.into(), None)
    }

    /// Connects with these options of `openssl s_client`. After a failed handshake, the connection is closed.
    pub(crate) fn tls(fixtures: &Fixtures, addr: SocketAddr, options: &str) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let ours = TcpStream::connect(listener.local_addr()?)?;
        let theirs = OwnedFd::from(listener.accept()?.0);
        let mut openssl = s_client(fixtures, addr, options);
        openssl.arg("-brief").stdin(theirs.try_clone()?).stdout(theirs).stderr(Stdio::piped());
        Self::over(ours, Some(openssl.spawn()?))
    }

    fn over(stream: TcpStream, openssl: Option<Child>) -> Result<Self> {
        Ok(Self { raw: RawClient::over(stream)?, client_id: "test".into(), openssl })
    }

    /// Ends a TLS connection that has had a response, and returns the negotiated version.
    pub(super) fn into_tls_version(mut self) -> Result<String> {
        let stderr = self.openssl.as_mut().and_then(|openssl| openssl.stderr.take()).context("not a TLS connection")?;
        drop(self);
        let summary = std::io::read_to_string(stderr)?;
        let version = summary.lines().find_map(|line| line.strip_prefix("Protocol version: "));
        Ok(version.with_context(|| format!("no TLS version in: {summary}"))?.to_owned())
    }

    /// Sends bytes, and returns the next frame.
    pub(super) fn exchange(&mut self, bytes: &[u8]) -> Result<Vec<u8>> {
        self.raw.send_bytes(bytes).map_err(|_| Closed)?;
        match self.raw.next_event(TIMEOUT)? {
            Event::Frame(frame) => Ok(frame),
            Event::Closed => Err(Closed.into()),
            Event::Silent => bail!("no response within {TIMEOUT:?}"),
        }
    }

    pub(crate) fn call(&mut self, api: &str, version: i16, body: &Value) -> Result<Value> {
        let request = wire::request(api, version, 1, Some(&self.client_id), body)?;
        let frame = self.exchange(&wire::framed(&request)).with_context(|| format!("{api} v{version}"))?;
        Ok(wire::response(api, version, &frame)?.body)
    }

    /// As [`Self::call`], and fails if the response has an error.
    pub(crate) fn call_ok(&mut self, api: &str, version: i16, body: &Value) -> Result<Value> {
        let response = self.call(api, version, body)?;
        ensure!(error(&response) == "NONE", "{api}: {response}");
        Ok(response)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(openssl) = &mut self.openssl {
            let _ = openssl.kill();
            let _ = openssl.wait();
        }
    }
}
