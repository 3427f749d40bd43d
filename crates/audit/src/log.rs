//! A node's audit log, and the thread that writes it. No other thread waits for the disk.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

use ipnet::IpNet;
use jiff::Timestamp;
use milena_config::BrokerConfig;
use milena_memory::Share;
use milena_metadata::Image;
use milena_metrics::{Collector, Exposition, Labels};
use milena_security::sasl::TokenSecret;
use milena_types::BrokerId;
use parking_lot::{Condvar, Mutex};
use serde_json::{Value, json};

use crate::queue::{Kind, Queue};
use crate::sink::{RollingFile, Sink};
use crate::{event, stamp};

/// The time between two counts of omitted lines.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// How long a shutdown waits for the queued lines.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the audit log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum AuditError {
    /// The file or the thread cannot be created.
    #[error("cannot open milena.audit.log={0}: {1}; name a file that this user can write, or stdout")]
    Open(String, io::Error),
    /// The setting is a word that is not meant as a file name.
    #[error("milena.audit.log={0}: expected the path of a file, stdout or off")]
    Target(String),
    /// An entry of the trusted proxies is malformed.
    #[error("milena.audit.trusted.proxies has {0:?}; expected an IP address or a block such as 10.0.0.0/8")]
    Proxy(String),
}

/// The audit log of one node. An [`Actor`](crate::Actor) writes to it.
pub struct AuditLog {
    node: BrokerId,
    proxies: Vec<IpNet>,
    queue: Mutex<Queue>,
    queued: Condvar,
    image: Mutex<Image>,
    pub(crate) token_secret: Option<TokenSecret>,
}

impl AuditLog {
    /// Takes the committed metadata, which has the keys of stamps and the ids of tokens.
    pub fn publish(&self, image: &Image) {
        let _freed_after_the_lock = std::mem::replace(&mut *self.image.lock(), image.clone());
    }

    pub(crate) fn image(&self) -> Image {
        self.image.lock().clone()
    }

    /// The proof for any node that this node's console acts for `browser`. See [`Actor::present`](crate::Actor::present).
    pub fn stamp(&self, browser: IpAddr) -> Option<String> {
        stamp::sign(&self.image(), self.node, browser)
    }

    /// The address of an HTTP client. Each proxy appends to `X-Forwarded-For`, so an entry counts only if a trusted one
    /// has added it.
    pub fn client_address(&self, peer: IpAddr, forwarded_for: &str) -> IpAddr {
        let parse = |hop: &str| hop.parse().or_else(|_| hop.parse().map(|socket: SocketAddr| socket.ip())).ok();
        let mut hops = forwarded_for.rsplit(',').map(str::trim);
        let mut address = peer.to_canonical();
        while self.proxies.iter().any(|block| block.contains(&address))
            && let Some(hop) = hops.next().and_then(parse)
        {
            address = IpAddr::to_canonical(&hop);
        }
        address
    }

    /// Queues a line if the limits allow it. `build` completes the fields that every line has.
    pub(crate) fn append(&self, kind: Kind, client: u64, build: impl FnOnce(Value) -> Value) {
        if self.queue.lock().admit(kind, client, Instant::now()) {
            let line = event::line(&build(self.common_fields()));
            self.queue.lock().push(line);
            self.queued.notify_one();
        }
    }

    fn common_fields(&self) -> Value {
        json!({"timestamp": format!("{:.3}", Timestamp::now()), "log": "audit", "node": self.node.0})
    }

    /// Writes lines until the log is closed and has none left.
    fn run(&self, mut sink: Sink) -> io::Result<()> {
        let mut reported = [0; Kind::NAMES.len()];
        let mut next_summary = Instant::now() + SUMMARY_INTERVAL;
        loop {
            let mut queue = self.queue.lock();
            if queue.is_closed || Instant::now() >= next_summary {
                self.summarize(&mut queue, &reported);
                reported = queue.omitted;
                next_summary = Instant::now() + SUMMARY_INTERVAL;
            }
            match queue.pop() {
                Some(line) => {
                    let is_last = queue.bytes == 0;
                    drop(queue);
                    self.write(&mut sink, &line)?;
                    if is_last && let Err(error) = sink.sync() {
                        tracing::error!(%error, "cannot fsync the audit log");
                    }
                }
                None if queue.is_closed => return Ok(()),
                None => _ = self.queued.wait_until(&mut queue, next_summary),
            }
        }
    }

    fn summarize(&self, queue: &mut Queue, reported: &[u64]) {
        for ((kind, total), reported) in Kind::NAMES.into_iter().zip(queue.omitted).zip(reported) {
            if total > *reported {
                let mut fields = self.common_fields();
                fields["action"] = "omitted".into();
                fields["details"] = json!({"kind": kind, "count": total - reported});
                queue.push(event::line(&fields));
            }
        }
    }

    /// Retries until the log is closed.
    fn write(&self, sink: &mut Sink, line: &str) -> io::Result<()> {
        let Err(error) = sink.write(line) else { return Ok(()) };
        tracing::error!(%error, "cannot write the audit log; its lines wait in memory");
        loop {
            thread::sleep(RETRY_BACKOFF);
            let is_closed = self.queue.lock().is_closed;
            let result = sink.write(line).inspect(|()| tracing::info!("the audit log is written again"));
            if result.is_ok() || is_closed {
                return result;
            }
        }
    }
}

impl fmt::Debug for AuditLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuditLog").finish_non_exhaustive()
    }
}

impl Collector for AuditLog {
    fn collect(&self, out: &mut Exposition) {
        let queue = self.queue.lock();
        out.gauge("milena_audit_queued_bytes", "Audit lines that wait to be written.").value(queue.bytes);
        let mut omitted = out.counter("milena_audit_omitted_total", "Audit lines that a limit has left out.");
        for (kind, count) in Kind::NAMES.into_iter().zip(queue.omitted) {
            omitted.sample(&Labels::new("kind", kind), count);
        }
    }
}

/// The thread of an audit log. Dropping it writes the remaining lines. It is never joined, because its disk may hang.
pub struct AuditWriter {
    /// The log that it writes.
    pub log: Arc<AuditLog>,
    ended: Mutex<mpsc::Receiver<io::Result<()>>>,
}

impl AuditWriter {
    /// `None` if the audit log is off.
    ///
    /// # Errors
    /// [`AuditError`].
    pub fn start(config: &BrokerConfig, memory: &Share) -> Result<Option<Self>, AuditError> {
        let target = config.milena_audit_log().unwrap_or_default();
        match &*target.to_ascii_lowercase() {
            "" | "off" | "false" => return Ok(None),
            "on" | "true" | "stderr" => return Err(AuditError::Target(target.to_owned())),
            _ => {}
        }
        let block = |text: &String| {
            text.parse()
                .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
                .map_err(|_| AuditError::Proxy(text.clone()))
        };
        let log = Arc::new(AuditLog {
            node: config.node_id(),
            proxies: config.milena_audit_trusted_proxies().iter().map(block).collect::<Result<_, _>>()?,
            queue: Queue::new(memory).into(),
            queued: Condvar::new(),
            image: Mutex::default(),
            token_secret: TokenSecret::new(config.delegation_token_secret_key()),
        });
        let failed = |error| AuditError::Open(target.to_owned(), error);
        let sink = if target.eq_ignore_ascii_case("stdout") || ["-", "/dev/stdout"].contains(&target) {
            Sink::Stdout
        } else {
            let roll_bytes = config.milena_audit_roll_bytes().unsigned_abs();
            let retention = Duration::from_hours(24) * config.milena_audit_retention_days().unsigned_abs();
            Sink::File(RollingFile::open(target.as_ref(), roll_bytes, retention).map_err(failed)?)
        };
        let (end, ended) = mpsc::channel();
        let written = Arc::clone(&log);
        thread::Builder::new().name("audit".into()).spawn(move || end.send(written.run(sink))).map_err(failed)?;
        Ok(Some(Self { log, ended: ended.into() }))
    }
}

impl Drop for AuditWriter {
    fn drop(&mut self) {
        self.log.queue.lock().is_closed = true;
        self.log.queued.notify_one();
        if !matches!(self.ended.get_mut().recv_timeout(CLOSE_TIMEOUT), Ok(Ok(()))) {
            tracing::error!("the last lines of the audit log could not be written");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(proxies: &str) -> Result<Option<AuditWriter>, AuditError> {
        let mut settings = milena_config::Settings::new();
        settings.override_flag("milena.audit.log=stdout").unwrap();
        settings.override_flag(&format!("milena.audit.trusted.proxies={proxies}")).unwrap();
        let budget = milena_memory::Budget::default();
        AuditWriter::start(&BrokerConfig::load(&settings).unwrap(), budget.share(milena_memory::Use::Audit))
    }

    #[test]
    fn only_a_trusted_proxy_can_name_the_client() {
        assert!(matches!(start("proxy.test"), Err(AuditError::Proxy(_))));
        let writer = start("10.0.0.0/8,::1").unwrap().unwrap();
        for (peer, header, client) in [
            ("192.0.2.1", "192.0.2.2", "192.0.2.1"),
            ("::ffff:10.0.0.1", "192.0.2.3, 192.0.2.2", "192.0.2.2"),
            ("::1", "192.0.2.2:80, 10.0.0.2", "192.0.2.2"),
            ("10.0.0.1", "192.0.2.2, unknown", "10.0.0.1"),
            ("10.0.0.1", "", "10.0.0.1"),
        ] {
            assert_eq!(writer.log.client_address(peer.parse().unwrap(), header).to_string(), client);
        }
    }
}
