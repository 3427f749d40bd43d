//! A socket with a write timeout, which hyper lacks. Without it, a client that stops reading would keep its connection.

use std::cell::Cell;
use std::io;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};

/// How long a closing socket discards input.
const LINGER: Duration = Duration::from_secs(5);

/// The socket has one reference. A TLS handshake, a request in progress and a blocked write each hold another. The value is
/// the time at which the connection was accepted, or completed its handshake.
pub(crate) type Activity = Rc<Cell<Instant>>;

pub(crate) struct Socket {
    activity: Activity,
    stream: TcpStream,
    write_timeout: Duration,
    /// Runs while writes are blocked.
    timer: Option<(Pin<Box<Sleep>>, Activity)>,
    /// Runs once the sending side is shut down.
    linger: Option<Pin<Box<Sleep>>>,
}

impl Socket {
    pub(crate) fn new(stream: TcpStream, write_timeout: Duration) -> Self {
        Self { activity: Rc::new(Cell::new(Instant::now())), stream, write_timeout, timer: None, linger: None }
    }

    /// Waits for the peer's first byte. The connection is then busy until the result is dropped.
    pub(crate) async fn first_byte(&self) -> io::Result<Activity> {
        self.stream.peek(&mut [0]).await?;
        Ok(Rc::clone(&self.activity))
    }

    pub(crate) fn activity(&self) -> Weak<Cell<Instant>> {
        Rc::downgrade(&self.activity)
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let Self { activity, stream, write_timeout, timer, .. } = self.get_mut();
        let written = Pin::new(stream).poll_write(context, bytes);
        if written.is_ready() {
            *timer = None;
            return written;
        }
        let (timer, _) = timer.get_or_insert_with(|| (Box::pin(sleep(*write_timeout)), Rc::clone(activity)));
        timer.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Closing with unread input resets the connection, so a client that still sends a rejected body would lose the response.
    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, linger, .. } = self.get_mut();
        if linger.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(context))?;
        }
        let linger = linger.get_or_insert_with(|| Box::pin(sleep(LINGER)));
        let mut buffer = [0; 8192];
        while linger.as_mut().poll(context).is_pending() {
            let mut discarded = ReadBuf::new(&mut buffer);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut discarded))?;
            if discarded.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
