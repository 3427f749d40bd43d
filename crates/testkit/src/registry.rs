//! Writes to a schema registry.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// Sends one request to `HOST:PORT`, and returns the body of the response. `line` is the method and the path.
///
/// # Errors
/// Unless the status is 200.
pub fn call(address: &str, line: &str, body: &Value) -> Result<Value> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(120)))?;
    let body = body.to_string();
    let headers = format!("Host: {address}\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{line} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes())?;
    let response = std::io::read_to_string(stream)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no HTTP response")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{line}: {body}");
    Ok(serde_json::from_str(body)?)
}

/// Waits until the registry serves, which is a moment after its broker does.
///
/// # Errors
/// After the timeout of [`wait_for`](crate::wait::wait_for).
pub fn await_ready(address: &str) -> Result<()> {
    crate::wait::wait_for("the schema registry", || call(address, "GET /subjects", &Value::Null)).map(drop)
}
