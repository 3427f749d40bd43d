//! A connection's bytes, with or without TLS.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, ensure};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::admin::WAIT_TIMEOUT;
use crate::scram::Scram;

/// The size of the buffers for encrypted bytes.
const TLS_BUFFER_BYTES: usize = 256 << 10;

/// Set once from the command line, for all connections of the process.
static TLS: OnceLock<Arc<ClientConfig>> = OnceLock::new();
static SCRAM: OnceLock<Scram> = OnceLock::new();

/// Makes all later connections use TLS 1.3 with this authority, and log in with this user and password.
pub(crate) fn secure(authority: Option<&Path>, login: Option<(String, String)>) -> Result<()> {
    if let Some(path) = authority {
        let config = tls_config(path)?;
        TLS.get_or_init(|| config);
    }
    if let Some((user, password)) = login {
        SCRAM.get_or_init(|| Scram::new(&user, password));
    }
    Ok(())
}

/// TLS 1.3 that trusts the certificate authority in this PEM file.
pub(crate) fn tls_config(path: &Path) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(path).with_context(|| path.display().to_string())?)?;
    let mut provider = aws_lc_rs::default_provider();
    // Both servers do the same work: Java 17 has no post-quantum key exchange.
    provider.kx_groups = vec![aws_lc_rs::kx_group::X25519];
    let builder =
        ClientConfig::builder_with_provider(provider.into()).with_protocol_versions(&[&rustls::version::TLS13])?;
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    // Each connection stands for a new client.
    config.resumption = Resumption::disabled();
    Ok(config.into())
}

pub(crate) struct Stream {
    /// Unbuffered without TLS.
    socket: BufReader<TcpStream>,
    tls: Option<Box<ClientConnection>>,
}

impl Stream {
    /// Connects and authenticates. The socket is blocking.
    pub(crate) fn connect(addr: SocketAddr) -> Result<Self> {
        Self::connect_with(addr, TLS.get())
    }

    /// The same, with these TLS settings instead of the command line's.
    pub(crate) fn connect_with(addr: SocketAddr, tls: Option<&Arc<ClientConfig>>) -> Result<Self> {
        let mut socket = TcpStream::connect(addr).with_context(|| format!("connecting to {addr}"))?;
        // While no server listens at a port of the ephemeral range, a connection may reach itself.
        ensure!(socket.local_addr()? != addr, "no server listens at {addr}");
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        let mut stream = match tls {
            None => Self { socket: BufReader::with_capacity(0, socket), tls: None },
            Some(config) => {
                let mut tls = Box::new(ClientConnection::new(Arc::clone(config), addr.ip().into())?);
                tls.set_buffer_limit(Some(TLS_BUFFER_BYTES));
                tls.complete_io(&mut socket).context("the TLS handshake")?;
                Self { socket: BufReader::with_capacity(TLS_BUFFER_BYTES, socket), tls: Some(tls) }
            }
        };
        if let Some(scram) = SCRAM.get() {
            scram.log_in(|frame| stream.exchange(frame))?;
        }
        Ok(stream)
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        self.socket.get_ref()
    }

    /// Sends a frame on a blocking socket, and returns the response without its length.
    pub(crate) fn exchange(&mut self, frame: &[u8]) -> Result<Vec<u8>> {
        self.write_all(frame)?;
        self.flush()?;
        let mut len = [0; 4];
        self.read_exact(&mut len)?;
        let mut response = vec![0; u32::from_be_bytes(len) as usize];
        self.read_exact(&mut response)?;
        Ok(response)
    }

    /// Whether received bytes are buffered, for which the socket will report no event.
    pub(crate) fn has_input(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.wants_read() || !self.socket.buffer().is_empty())
    }

    /// Whether written bytes wait for a flush.
    pub(crate) fn has_output(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.socket.read(buffer) };
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
            tls.read_tls(&mut self.socket)?;
            tls.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        match &mut self.tls {
            Some(tls) => tls.writer().write(bytes),
            None => self.socket.get_mut().write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
            tls.write_tls(self.socket.get_mut())?;
        }
        Ok(())
    }
}
