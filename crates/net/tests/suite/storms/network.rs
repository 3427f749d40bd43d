//! A network in memory, without delays. With it and a paused clock, only the server's pools take time.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, Waker, ready};

use milena_runtime::{Accepting, Network, SimListener, SimStream};
use tokio::io::{AsyncBufRead, AsyncWrite, BufReader, DuplexStream};
use tokio::sync::mpsc;

type Incoming = (DuplexStream, SocketAddr);

/// The backlog of each port.
#[derive(Default)]
pub(super) struct MemoryNetwork(Mutex<BTreeMap<u16, mpsc::Sender<Incoming>>>);

struct Listener(u16, tokio::sync::Mutex<mpsc::Receiver<Incoming>>);

struct Stream(BufReader<DuplexStream>);

impl MemoryNetwork {
    /// Connects from the address that ends in `host`.
    pub(super) fn connect(&self, port: u16, host: u8) -> DuplexStream {
        let (client, server) = tokio::io::duplex(4 << 20);
        self.0.lock().unwrap()[&port].try_send((server, ([10, 0, 0, host], 1).into())).unwrap();
        client
    }

    /// The connections that wait to be accepted.
    pub(super) fn backlog(&self, port: u16) -> usize {
        let backlog = &self.0.lock().unwrap()[&port];
        backlog.max_capacity() - backlog.capacity()
    }
}

impl Network for MemoryNetwork {
    fn listen(&self, port: u16) -> io::Result<Box<dyn SimListener>> {
        let (sender, receiver) = mpsc::channel(1 << 20);
        self.0.lock().unwrap().insert(port, sender);
        Ok(Box::new(Listener(port, receiver.into())))
    }
}

impl SimListener for Listener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], self.0).into())
    }

    fn accept(&self) -> Accepting<'_> {
        Box::pin(async {
            let Some((stream, remote)) = self.1.lock().await.recv().await else { return std::future::pending().await };
            Ok((Box::new(Stream(BufReader::new(stream))) as Box<dyn SimStream>, remote))
        })
    }
}

/// Polls once, whatever is left of the task's budget.
fn at_once<T>(poll: impl FnMut(&mut Context<'_>) -> Poll<io::Result<T>>) -> io::Result<T> {
    let operation = std::pin::pin!(tokio::task::unconstrained(std::future::poll_fn(poll)));
    match operation.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

impl SimStream for Stream {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 1).into())
    }

    fn poll_readable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(ready!(Pin::new(&mut self.0).poll_fill_buf(cx)).map(drop))
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count =
            at_once(|cx| Pin::new(&mut self.0).poll_fill_buf(cx).map(|bytes| io::Read::read(&mut bytes?, buffer)))?;
        Pin::new(&mut self.0).consume(count);
        Ok(count)
    }

    fn poll_writable(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        at_once(|cx| Pin::new(&mut self.0).poll_write(cx, bytes))
    }
}
