//! A loopback proxy for HTTP/1.1 without pipelining. It delays and counts requests, and simulates outages.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::Result;

const BUFFER_BYTES: usize = 256 << 10;

/// How the server appears to clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// Everything is forwarded.
    #[default]
    Up,
    /// A connection is closed at its next byte.
    Down,
    /// Connections stay open, and nothing is forwarded until the mode changes.
    Hung,
}

/// Listens until it is dropped.
#[derive(Debug)]
pub struct Proxy {
    addr: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    mode_changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    mode: Mode,
    requests: Vec<String>,
    downloaded_bytes: u64,
    is_dropped: bool,
}

impl Proxy {
    /// Forwards to `server`, and adds `delay` to each request.
    ///
    /// # Errors
    /// When no port is free.
    pub fn start(server: SocketAddr, delay: Duration) -> Result<Self> {
        Self::with_delays(server, delay, delay)
    }

    /// As [`Self::start`], with another delay for PUT requests.
    ///
    /// # Errors
    /// The same.
    pub fn with_delays(server: SocketAddr, put_delay: Duration, delay: Duration) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let shared = Arc::<Shared>::default();
        let proxy = Self { addr: listener.local_addr()?, shared: shared.clone() };
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !shared.lock().is_dropped).flatten() {
                let shared = shared.clone();
                thread::spawn(move || shared.serve(&client, &TcpStream::connect(server)?, put_delay, delay));
            }
        });
        Ok(proxy)
    }

    /// Where clients connect.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Changes the mode, for open connections too.
    pub fn set(&self, mode: Mode) {
        self.shared.lock().mode = mode;
        self.shared.mode_changed.notify_all();
    }

    /// The first line of every request so far, in any mode.
    #[must_use]
    pub fn requests(&self) -> Vec<String> {
        self.shared.lock().requests.clone()
    }

    /// The size of all responses so far, with their headers.
    #[must_use]
    pub fn downloaded_bytes(&self) -> u64 {
        self.shared.lock().downloaded_bytes
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.lock().is_dropped = true;
        self.set(Mode::Down);
        // Wakes the listener's thread.
        let _ = TcpStream::connect(self.addr);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, client: &TcpStream, server: &TcpStream, put_delay: Duration, delay: Duration) -> io::Result<()> {
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        // The client's first bytes after a response start the next request.
        let has_responded = AtomicBool::new(true);
        let on_response = |bytes: &[u8]| {
            has_responded.store(true, Ordering::SeqCst);
            self.lock().downloaded_bytes += bytes.len() as u64;
        };
        let on_request = |bytes: &[u8]| {
            if has_responded.swap(false, Ordering::SeqCst) {
                let line = bytes.split(|byte| *byte == b'\r').next().unwrap_or_default();
                self.lock().requests.push(String::from_utf8_lossy(line).into_owned());
                thread::sleep(if line.starts_with(b"PUT ") { put_delay } else { delay });
            }
        };
        thread::scope(|scope| {
            scope.spawn(|| self.forward(server, client, on_response));
            self.forward(client, server, on_request);
        });
        Ok(())
    }

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream, observe: impl Fn(&[u8])) {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            observe(&buffer[..length]);
            if self.wait_while_hung() == Mode::Down || to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        for stream in [from, to] {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    fn wait_while_hung(&self) -> Mode {
        let state = self.mode_changed.wait_while(self.lock(), |state| state.mode == Mode::Hung);
        state.unwrap_or_else(PoisonError::into_inner).mode
    }
}
