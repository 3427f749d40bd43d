//! TLS on a connection's socket. Records are decrypted and encrypted in buffers of the thread. A connection keeps only
//! an incomplete record, plaintext that did not fit the last read, and records that did not fit the socket.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use milena_io::File;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic};

use super::Stream;
use crate::round::yield_turn;

/// Maximum plaintext per read and per send.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;
/// Minimum ciphertext that a read asks for.
const MIN_READ_BYTES: usize = 4 << 10;
/// Limit on the records of an incomplete handshake message. It also covers the overhead of a chunk's records.
const MAX_PARTIAL_BYTES: usize = 64 << 10;

thread_local! {
    static CIPHERTEXT: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_BYTES + MAX_PARTIAL_BYTES]);
    static FILE_CHUNK: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK_BYTES]);
}

/// The server's side of a TLS connection.
pub(crate) struct TlsStream {
    pub(super) socket: Stream,
    tls: UnbufferedServerConnection,
    /// Ciphertext that rustls has not consumed.
    partial: Vec<u8>,
    /// Plaintext that the caller has not read.
    unread: Vec<u8>,
    /// Ciphertext that the socket has not accepted.
    unsent: Vec<u8>,
    /// Bytes of plaintext in `unsent`. They are reported as sent when all of it is, so the caller's queue is never empty
    /// while records wait here. Until then, the caller must offer the same bytes again.
    encrypted: usize,
    /// The last read filled its buffer. The caller cannot see that in the length of the plaintext.
    must_yield: bool,
    peer_closed: bool,
    /// rustls has returned an error, and must not be used again.
    failed: bool,
}

impl TlsStream {
    pub(crate) fn new(socket: Stream, config: Arc<ServerConfig>) -> io::Result<Self> {
        let tls = UnbufferedServerConnection::new(config).map_err(invalid)?;
        let (partial, unread, unsent, must_yield, peer_closed, failed) = Default::default();
        Ok(Self { socket, tls, partial, unread, unsent, encrypted: 0, must_yield, peer_closed, failed })
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    pub(crate) fn peer_certificates(&self) -> Option<&[CertificateDer<'static>]> {
        self.tls.peer_certificates()
    }

    /// Waits for more of the handshake.
    pub(crate) async fn receive_handshake(&mut self) -> io::Result<()> {
        while !self.peer_closed {
            poll_fn(|cx| self.socket.poll_readable(cx)).await?;
            let mut buffer = [0; MIN_READ_BYTES];
            match self.socket.try_read(&mut buffer) {
                Ok(0) => break,
                Err(error) if is_transient(&error) => {}
                read => return read.map(|count| self.partial.extend(&buffer[..count])),
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }

    /// Completes if the peer closes the connection. The bytes before that are kept for the handshake.
    pub(crate) async fn peer_has_left(&mut self) -> io::Error {
        while self.partial.len() < MAX_PARTIAL_BYTES {
            if let Err(error) = self.receive_handshake().await {
                return error;
            }
        }
        std::future::pending().await
    }

    /// Whether the server has records to send.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(super) fn unsent_capacity(&self) -> usize {
        self.unsent.capacity()
    }

    /// Does the public-key operations for the received part of the handshake, without I/O.
    pub(crate) fn advance_handshake(&mut self) -> io::Result<()> {
        let mut received = std::mem::take(&mut self.partial);
        self.process(&mut received, &mut []).map(drop)
    }

    /// Sends the server's part of the handshake.
    pub(crate) async fn send_handshake(&mut self) -> io::Result<()> {
        loop {
            match self.flush() {
                Err(error) if is_transient(&error) => poll_fn(|cx| self.socket.poll_writable(cx)).await?,
                result => return result,
            }
        }
    }

    #[inline(never)]
    pub(super) fn poll_readable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.unread.is_empty() || self.peer_closed {
            return Poll::Ready(Ok(()));
        }
        if std::mem::take(&mut self.must_yield) {
            yield_turn(cx);
            return Poll::Pending;
        }
        self.socket.poll_readable(cx)
    }

    #[inline(never)]
    pub(super) fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.unread.is_empty() || self.peer_closed {
            let count = copy(&self.unread, buffer);
            self.unread = self.unread[count..].to_vec();
            return Ok(count);
        }
        CIPHERTEXT.with_borrow_mut(|ciphertext| {
            let (start, wanted) = (self.partial.len(), buffer.len().clamp(MIN_READ_BYTES, CHUNK_BYTES));
            let count @ 1.. = self.socket.try_read(&mut ciphertext[start..start + wanted])? else { return Ok(0) };
            self.must_yield = count == wanted;
            copy(&self.partial, ciphertext);
            match self.process(&mut ciphertext[..start + count], buffer)? {
                0 => Err(io::ErrorKind::WouldBlock.into()),
                count => Ok(count),
            }
        })
    }

    /// Passes all complete records to rustls. Returns the number of bytes that it has put into `plaintext`.
    fn process(&mut self, mut records: &mut [u8], plaintext: &mut [u8]) -> io::Result<usize> {
        let (mut filled, mut failure) = (0, None);
        // After a failure, only its alert is taken.
        while failure.is_none() || self.tls.wants_write() {
            let UnbufferedStatus { mut discard, state } = self.tls.process_tls_records(records);
            let mut needs_more = false;
            match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record().transpose().map_err(invalid)? {
                        let count = copy(record.payload, &mut plaintext[filled..]);
                        self.unread.extend_from_slice(&record.payload[count..]);
                        (filled, discard) = (filled + count, discard + record.discard);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(data)) => encode(data, &mut self.unsent)?,
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::PeerClosed) => self.peer_closed = true,
                Ok(_) => needs_more = true,
                Err(error) => needs_more = failure.replace(error).is_some(),
            }
            records = &mut records[discard..];
            if needs_more {
                break;
            }
        }
        self.partial = records.to_vec();
        let is_too_long = self.partial.len() > MAX_PARTIAL_BYTES && !self.peer_closed;
        match failure.or(is_too_long.then_some(rustls::Error::PeerSentOversizedRecord)) {
            Some(error) => {
                self.failed = true;
                Err(io::Error::new(io::ErrorKind::InvalidData, milena_security::explain(&error)))
            }
            None => Ok(filled),
        }
    }

    #[inline(never)]
    pub(super) fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_writable(cx)
    }

    #[inline(never)]
    pub(super) fn try_send(&mut self, bytes: &[u8], more: bool) -> io::Result<usize> {
        self.flush()?;
        if self.encrypted == 0 {
            let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
            // A chunk's records are a little longer than whole packets. Their end shares a packet with the next chunk.
            let more = more || chunk.len() < bytes.len();
            self.send_records(more, |mut traffic, records| traffic.encrypt(chunk, records))?;
            self.encrypted = chunk.len();
            self.flush()?;
        }
        Ok(std::mem::take(&mut self.encrypted))
    }

    /// Reads the file only when the socket has accepted everything before.
    pub(super) fn try_send_file(
        &mut self,
        file: &dyn File,
        position: u64,
        len: usize,
        unsent: u64,
    ) -> io::Result<usize> {
        if self.encrypted > 0 {
            return self.try_send(&[], false);
        }
        FILE_CHUNK.with_borrow_mut(|chunk| {
            let count = file.read_at(&mut chunk[..len.min(CHUNK_BYTES)], position)?;
            self.try_send(&chunk[..count], (count as u64) < unsent)
        })
    }

    /// Sends the records that `write` produces, and keeps those that do not fit the socket.
    fn send_records(
        &mut self,
        more: bool,
        write: impl FnOnce(WriteTraffic<'_, ServerConnectionData>, &mut [u8]) -> Result<usize, EncryptError>,
    ) -> io::Result<()> {
        // `process` has left nothing for rustls to do.
        let Ok(ConnectionState::WriteTraffic(traffic)) = self.tls.process_tls_records(&mut self.partial).state else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        CIPHERTEXT.with_borrow_mut(|records| {
            let len = write(traffic, records).map_err(invalid)?;
            let sent = self.socket.try_send(&records[..len], more);
            let sent = sent.or_else(|error| if is_transient(&error) { Ok(0) } else { Err(error) })?;
            self.unsent.extend_from_slice(&records[sent..len]);
            Ok(())
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        while !self.unsent.is_empty() {
            let sent = self.socket.try_send(&self.unsent, false)?;
            self.unsent.drain(..sent);
        }
        self.unsent.shrink_to_fit();
        Ok(())
    }

    /// Sends the alert of a failure or `close_notify`, if the socket accepts it.
    pub(crate) fn close(&mut self) {
        if self.flush().is_ok() && !self.failed {
            _ = self.send_records(false, |mut traffic, records| traffic.queue_close_notify(records));
        }
        self.socket.discard_input();
    }
}

/// Copies as much as fits.
fn copy(from: &[u8], to: &mut [u8]) -> usize {
    let count = from.len().min(to.len());
    to[..count].copy_from_slice(&from[..count]);
    count
}

fn encode(mut data: EncodeTlsData<'_, ServerConnectionData>, out: &mut Vec<u8>) -> io::Result<()> {
    let start = out.len();
    if let Err(EncodeError::InsufficientSize(size)) = data.encode(&mut []) {
        out.resize(start + size.required_size, 0);
    }
    data.encode(&mut out[start..]).map(drop).map_err(invalid)
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

fn invalid(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
