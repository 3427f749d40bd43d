//! TLS clients that connect together, as after a restart of their load balancer.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use rustls::ClientConfig;

use super::sleep_until;
use crate::messages;
use crate::stream::{self, Stream};

/// All clients start within this time.
const SPREAD: Duration = Duration::from_secs(2);
/// The Java client's `reconnect.backoff.ms` and `reconnect.backoff.max.ms`.
const FIRST_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Storm {
    addr: SocketAddr,
    tls: Arc<ClientConfig>,
}

impl Storm {
    /// Fails unless one client can connect.
    pub(super) fn new(addr: SocketAddr, authority: &Path) -> Result<Self> {
        let storm = Self { addr, tls: stream::tls_config(authority)? };
        storm.connect()?;
        Ok(storm)
    }

    /// Returns the number of clients that got a response before `end`. They stay connected until then.
    pub(super) fn run(&self, clients: u32, end: Instant) -> Result<usize> {
        let begun = Instant::now();
        let (sender, served) = mpsc::channel();
        for index in (0..clients).take_while(|_| Instant::now() < end) {
            sleep_until(begun + SPREAD * index / clients);
            let storm = self.clone();
            let sender = sender.clone();
            // The thread is not joined, because its handshake may wait long after the window.
            thread::Builder::new().spawn(move || storm.connect_before(end).map(|stream| sender.send(stream)))?;
        }

        sleep_until(end);
        // Closing a connection takes time, so all are counted first.
        let streams = Vec::from_iter(served.try_iter());
        Ok(streams.len())
    }

    fn connect_before(&self, end: Instant) -> Option<Stream> {
        let mut backoff = FIRST_BACKOFF;
        while Instant::now() < end {
            if let Ok(stream) = self.connect() {
                return Some(stream);
            }
            thread::sleep(backoff);
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
        None
    }

    fn connect(&self) -> Result<Stream> {
        let mut stream = Stream::connect_with(self.addr, Some(&self.tls))?;
        messages::read_api_versions(&stream.exchange(&messages::api_versions())?)?;
        Ok(stream)
    }
}
