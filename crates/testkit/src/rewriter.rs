//! A loopback proxy for Kafka's protocol that edits the responses of a single broker, so that it plays another
//! implementation or an older version. It supports neither TLS nor acks=0.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::wire;

const UNSUPPORTED_VERSION: i16 = 35;

/// The names of the supported APIs, each with its highest version.
pub type Versions = &'static [(&'static str, i16)];

/// Takes the API's name, and the bodies of the request and of the response.
type Edit = dyn Fn(&str, &Value, &mut Value) -> Result<()> + Send + Sync;

/// Listens until it is dropped.
pub struct Rewriter(Arc<Shared>);

struct Shared {
    addr: SocketAddr,
    broker: SocketAddr,
    apis: Vec<(i16, String)>,
    versions: Option<Versions>,
    edit: Box<Edit>,
    is_dropped: AtomicBool,
}

impl Rewriter {
    /// Forwards to `broker`, and advertises itself in its place. A request outside of `versions` closes its connection.
    ///
    /// # Errors
    /// When no port is free.
    pub fn start(
        broker: SocketAddr,
        versions: Option<Versions>,
        edit: impl Fn(&str, &Value, &mut Value) -> Result<()> + Send + Sync + 'static,
    ) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let addr = listener.local_addr()?;
        let apis = wire::apis()?;
        let shared = Arc::new(Shared { addr, broker, apis, versions, edit: Box::new(edit), is_dropped: false.into() });
        let rewriter = Self(shared.clone());
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !shared.is_dropped.load(Ordering::SeqCst)).flatten() {
                let shared = shared.clone();
                thread::spawn(move || match shared.serve(client) {
                    Err(error) if !error.is::<std::io::Error>() => eprintln!("the proxy at {addr}: {error:#}"),
                    _ => {}
                });
            }
        });
        Ok(rewriter)
    }

    /// Where clients connect.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.0.addr
    }
}

impl std::fmt::Debug for Rewriter {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("Rewriter").field(&self.addr()).finish()
    }
}

impl Drop for Rewriter {
    fn drop(&mut self) {
        self.0.is_dropped.store(true, Ordering::SeqCst);
        // Wakes the listener's thread.
        let _ = TcpStream::connect(self.addr());
    }
}

impl Shared {
    fn serve(&self, mut client: TcpStream) -> Result<()> {
        let mut broker = TcpStream::connect(self.broker)?;
        client.set_nodelay(true)?;
        broker.set_nodelay(true)?;
        while !self.is_dropped.load(Ordering::SeqCst) {
            let response = self.respond(&read_frame(&mut client)?, &mut broker)?;
            client.write_all(&wire::framed(&response))?;
        }
        Ok(())
    }

    fn respond(&self, frame: &[u8], broker: &mut TcpStream) -> Result<Vec<u8>> {
        let header: &[u8; 8] = frame.first_chunk().context("no header")?;
        let api = self.api_name(i16::from_be_bytes([header[0], header[1]]).into()).context("an unknown API")?;
        let version = i16::from_be_bytes([header[2], header[3]]);
        let mut out = header[4..].to_vec();
        if self.max_version(api).is_none_or(|max| version > max) {
            ensure!(api == "ApiVersions", "{api} v{version} was not advertised");
            // Before Kafka 2.4, this error lists no versions.
            out.extend(wire::encode_body("ApiVersionsResponse", 0, &json!({"errorCode": UNSUPPORTED_VERSION}))?);
            return Ok(out);
        }
        let name = format!("{api}Request");
        let is_flexible = wire::schema(&name)?.is_flexible(version);
        let (_, length) = wire::decode_body("RequestHeader", 1 + i16::from(is_flexible), frame)?;
        let request = wire::decode_request(&name, version, &frame[frame.len() - length..])?;

        // The broker must not respond to a field that Kafka ignores.
        let header = &frame[..frame.len() - length];
        broker.write_all(&wire::framed(&[header, &wire::encode_body(&name, version, &request)?].concat()))?;
        let mut response = wire::response(api, version, &read_frame(broker)?)?.body;
        self.replace_ports(&mut response);
        if let Some(Value::Array(apis)) = response.get_mut("apiKeys") {
            apis.retain_mut(|entry| self.limit(entry).is_some());
        }
        (self.edit)(api, &request, &mut response)?;
        // The header's tagged fields.
        out.extend((is_flexible && api != "ApiVersions").then_some(0_u8));
        out.extend(wire::encode_body(&format!("{api}Response"), version, &response)?);
        Ok(out)
    }

    fn api_name(&self, key: i64) -> Option<&str> {
        self.apis.iter().find(|(known, _)| i64::from(*known) == key).map(|(_, name)| name.as_str())
    }

    fn max_version(&self, api: &str) -> Option<i16> {
        let Some(versions) = self.versions else { return Some(i16::MAX) };
        versions.iter().find(|(name, _)| *name == api).map(|(_, max)| *max)
    }

    /// Lowers the version in an entry of ApiVersions. Returns `None` for an unsupported API.
    fn limit(&self, entry: &mut Value) -> Option<()> {
        let max = self.max_version(self.api_name(entry["apiKey"].as_i64()?)?)?;
        entry["maxVersion"] = entry["maxVersion"].as_i64()?.min(max.into()).into();
        Some(())
    }

    fn replace_ports(&self, value: &mut Value) {
        if value["port"] == self.broker.port() {
            value["port"] = self.addr.port().into();
        }
        match value {
            Value::Object(fields) => fields.values_mut().for_each(|field| self.replace_ports(field)),
            Value::Array(items) => items.iter_mut().for_each(|item| self.replace_ports(item)),
            _ => {}
        }
    }
}

fn read_frame(stream: &mut TcpStream) -> Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = vec![0; usize::try_from(i32::from_be_bytes(length))?];
    stream.read_exact(&mut frame)?;
    Ok(frame)
}
