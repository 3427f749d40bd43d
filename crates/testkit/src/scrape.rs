//! Reads a server's HTTP endpoints.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result};

/// The status and the body of a GET request to `HOST:PORT`.
///
/// # Errors
/// When there is no HTTP response.
pub fn get(address: &str, path: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(120)))?;
    get_over(&mut stream, address, path)
}

/// Like [`get`], over an open stream.
///
/// # Errors
/// When there is no HTTP response.
pub fn get_over(stream: &mut (impl Read + Write), host: &str, path: &str) -> Result<(u16, String)> {
    // This version has no chunks, and closes the connection.
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes())?;
    let response = std::io::read_to_string(stream)?;
    let (head, body) = response.split_once("\r\n\r\n").context("no HTTP response")?;
    Ok((head.split(' ').nth(1).context("no status")?.parse()?, body.to_owned()))
}

/// The sum of the samples that match `selector`, if there are any. It is a metric's name followed by labels, as in
/// `kafka_log_log_size topic=t`.
#[must_use]
pub fn sum(metrics: &str, selector: &str) -> Option<f64> {
    let mut words = selector.split(' ');
    let name = words.next()?;
    let labels: Vec<_> = words.map(|label| label.replacen('=', "=\"", 1) + "\"").collect();
    let samples =
        metrics.lines().filter_map(|line| line.strip_prefix(name).filter(|rest| rest.starts_with([' ', '{'])));
    let selected = samples.filter(|sample| labels.iter().all(|label| sample.contains(label)));
    selected.filter_map(|sample| sample.rsplit(' ').next()?.parse::<f64>().ok()).reduce(|sum, value| sum + value)
}
