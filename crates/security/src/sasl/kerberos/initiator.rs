//! The client's side: it gets tickets with a keytab or from a ticket cache, keeps them fresh, and presents them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::config::Config;
use super::crypto::{Usage, random};
use super::der::{self, Fields, Tag};
use super::files::{read_cache, read_keytab};
use super::gss::{self, Context};
use super::ticket::Ticket;
use super::{KerberosError, MICROS_PER_SECOND, Name, kdc, now, now_micros};
use crate::dns::Resolver;
use crate::properties::{Properties, SecurityError};

const SERVICE_NAME: &str = "sasl.kerberos.service.name";
/// The option of an AP-REQ that asks for an AP-REP.
const MUTUAL_REQUIRED: u32 = 1 << 29;
/// Limit on the wait for another connection's request to the KDC, so that blocked threads do not pile up.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_HOSTS: usize = 4096;

pub(in crate::sasl) struct Initiator {
    config: Config,
    service: String,
    principal: Option<Name>,
    keytab: Option<String>,
    cache: Option<String>,
    /// The share of a ticket's lifetime after which it is replaced.
    refresh_share: f64,
    /// The time between attempts to replace a ticket that is still valid.
    retry_seconds: u32,
    tgt: Slot,
    by_host: Mutex<BTreeMap<String, Arc<Slot>>>,
}

/// The outcome of the last request for a ticket.
#[derive(Default)]
pub(super) struct Slot {
    /// Held during a request, so that connections share one.
    outcome: Mutex<Option<Result<Ticket, KerberosError>>>,
    refresh_at: AtomicI64,
}

impl Initiator {
    /// Reads krb5.conf, and contacts no KDC. `options` are those of the JAAS entry in the setting `source`.
    pub(in crate::sasl) fn new(
        properties: &Properties,
        source: &str,
        options: &Properties,
    ) -> Result<Arc<Self>, SecurityError> {
        let invalid = |error: KerberosError| properties.error(source, error);
        let service = match (options.get("serviceName"), properties.get(SERVICE_NAME)) {
            (Some(option), Some(setting)) if option != setting => Err("it differs from the JAAS option serviceName"),
            (option, setting) => option.or(setting).ok_or("it is needed for GSSAPI"),
        };
        let config = Config::load().map_err(invalid)?;
        let jitter =
            properties.number("sasl.kerberos.ticket.renew.jitter", 0.05_f64)? * f64::from(random::<1>()[0]) / 255.0;
        let factor: f64 = properties.number("sasl.kerberos.ticket.renew.window.factor", 0.8)?;
        let initiator = Arc::new(Self {
            service: service.map_err(|reason| properties.error(SERVICE_NAME, reason))?.to_owned(),
            principal: config.principal(options).map_err(invalid)?,
            keytab: config.keytab(options),
            cache: config.ticket_cache(options),
            refresh_share: (factor + jitter).clamp(0.0, 1.0),
            retry_seconds: (properties.number("sasl.kerberos.min.time.before.relogin", 60_000_u32)? / 1000).max(1),
            tgt: Slot::default(),
            by_host: Mutex::default(),
            config,
        });
        match (&initiator.cache, &initiator.keytab, &initiator.principal) {
            (None, Some(keytab), Some(name)) => drop(read_keytab(keytab, Some(name)).map_err(invalid)?),
            (None, ..) => return Err(invalid(Self::NO_CREDENTIALS)),
            (Some(_), ..) => initiator.keep_renewing().map_err(|error| properties.error(source, error))?,
        }
        Ok(initiator)
    }

    const NO_CREDENTIALS: KerberosError =
        KerberosError::Options("useTicketCache=true, or useKeyTab=true and a principal");

    /// A TGT from a cache cannot be replaced once it has expired, so it is also renewed while no connection needs it.
    fn keep_renewing(self: &Arc<Self>) -> std::io::Result<()> {
        let (initiator, interval) = (Arc::downgrade(self), Duration::from_secs(self.retry_seconds.into()));
        let renew = move || {
            std::thread::sleep(interval);
            // The next connection reports a failure.
            while initiator.upgrade().map(|initiator| initiator.tgt()).is_some() {
                std::thread::sleep(interval);
            }
        };
        std::thread::Builder::new().name("kerberos".to_owned()).spawn(renew).map(drop)
    }

    /// Begins an exchange with a broker or controller, and returns the first token. It blocks.
    pub(in crate::sasl) fn begin(&self, host: &str) -> Result<(Initiated, Vec<u8>), KerberosError> {
        let mut slots = self.by_host.lock();
        if slots.len() >= MAX_HOSTS {
            slots.pop_first();
        }
        let slot = Arc::clone(slots.entry(host.to_owned()).or_default());
        drop(slots);
        let ticket = self.current(&slot, &|_| self.service_ticket(host))?;
        Ok(Initiated::new(&ticket, slot, now_micros()))
    }

    /// The slot's ticket, which `fetch` replaces when that is due. If that fails, a valid ticket stays in use.
    pub(super) fn current(
        &self,
        slot: &Slot,
        fetch: &dyn Fn(Option<&Ticket>) -> Result<Ticket, KerberosError>,
    ) -> Result<Ticket, KerberosError> {
        let busy = || KerberosError::Unavailable("an earlier request is still waiting".to_owned());
        let mut last = slot.outcome.try_lock_for(LOCK_TIMEOUT).ok_or_else(busy)?;
        if let Some(outcome) = last.as_ref().filter(|_| now() < slot.refresh_at.load(Ordering::Relaxed)) {
            return outcome.clone();
        }
        let valid = last.take().and_then(Result::ok).filter(|ticket| now() < ticket.end);
        let outcome = fetch(valid.as_ref()).or_else(|error| valid.ok_or(error));
        let refresh_at = match &outcome {
            Ok(ticket) if now() < self.due_at(ticket) => self.due_at(ticket),
            Ok(ticket) => ticket.end.min(now() + i64::from(self.retry_seconds)),
            Err(_) => now() + 1,
        };
        slot.refresh_at.store(refresh_at, Ordering::Relaxed);
        last.insert(outcome).clone()
    }

    fn due_at(&self, ticket: &Ticket) -> i64 {
        ticket.start + ((ticket.end - ticket.start) as f64 * self.refresh_share) as i64
    }

    fn service_ticket(&self, host: &str) -> Result<Ticket, KerberosError> {
        let (preferred, fallback) = self.config.service_hosts(host, Resolver::SYSTEM);
        let granted = self.tgt().and_then(|tgt| {
            let request = |host| kdc::service_ticket(&self.config, &tgt, &self.service, host);
            let granted = request(&preferred).or_else(|error| match &fallback {
                Some(host) if kdc::is_unknown_service(&error) => {
                    request(host).map_err(|next| if kdc::is_unknown_service(&next) { error } else { next })
                }
                _ => Err(error),
            });
            granted.inspect_err(|_| self.tgt.invalidate())
        });
        let cached = |host: &String| {
            self.cached(&|server| server.matches(&Name::service(&self.service, host, &server.realm))).ok()
        };
        granted.or_else(|error| [&preferred].into_iter().chain(&fallback).find_map(cached).ok_or(error))
    }

    fn tgt(&self) -> Result<Ticket, KerberosError> {
        self.current(&self.tgt, &|held| {
            let cached = self.cached(&|server| server.granting_realm() == Some(&server.realm));
            let latest = held.into_iter().chain(&cached).max_by_key(|ticket| ticket.end);
            match (&cached, self.keytab.as_ref().zip(self.principal.as_ref()), latest) {
                (Ok(ticket), ..) if now() < self.due_at(ticket) => cached,
                (_, Some((keytab, name)), _) => kdc::log_in(&self.config, name, &read_keytab(keytab, Some(name))?),
                (_, None, Some(ticket)) if ticket.end < ticket.renew_until => {
                    Ok(kdc::renew(&self.config, ticket).unwrap_or_else(|_| ticket.clone()))
                }
                _ => cached,
            }
        })
    }

    /// The cache's valid ticket for a server.
    fn cached(&self, is_server: &dyn Fn(&Name) -> bool) -> Result<Ticket, KerberosError> {
        let path = self.cache.as_ref().ok_or(Self::NO_CREDENTIALS)?;
        let is_own = |ticket: &Ticket| self.principal.as_ref().is_none_or(|name| name.matches(&ticket.client));
        let tickets = read_cache(path)?.into_iter().filter(|it| is_own(it) && is_server(&it.server) && now() < it.end);
        let missing = || KerberosError::file(path, "it has no valid ticket for the principal; run kinit");
        tickets.max_by_key(|ticket| ticket.end).ok_or_else(missing)
    }
}

impl Slot {
    pub(super) fn invalidate(&self) {
        self.refresh_at.store(0, Ordering::Relaxed);
    }
}

/// An exchange in progress. It always asks the server to prove its identity.
pub(in crate::sasl) struct Initiated {
    context: Context,
    /// The authenticator's time, until the server has repeated it.
    unconfirmed: Option<i64>,
    slot: Arc<Slot>,
}

impl Initiated {
    pub(super) fn new(ticket: &Ticket, slot: Arc<Slot>, micros: i64) -> (Self, Vec<u8>) {
        // The length of the unused channel binding, the binding, and the flags.
        let checksum = [&[16, 0, 0, 0][..], &[0; 16], &[gss::MUTUAL | gss::INTEGRITY, 0, 0, 0]].concat();
        let checksum = der::typed(gss::CHECKSUM_TYPE, &checksum);
        let (request, sequence) = ticket.request(MUTUAL_REQUIRED, checksum, Usage::Authenticator, micros);
        let context =
            Context { key: ticket.session_key.clone(), is_acceptor: false, has_acceptor_subkey: false, sequence };
        (Self { context, unconfirmed: Some(micros), slot }, gss::frame(gss::AP_REQ, &request))
    }

    /// Evaluates the server's token. Returns the client's, and whether that is its last.
    pub(in crate::sasl) fn step(&mut self, token: &[u8]) -> Option<(Vec<u8>, bool)> {
        let Some(micros) = self.unconfirmed else {
            return self.context.agrees_to_no_layer(token).then(|| (self.context.no_layer_token(), true));
        };
        let reply = gss::unframe(gss::AP_REP, token)?;
        let part = Fields::parse(Tag::ApRep, &reply)?.decrypt(2, &self.context.key, Usage::ApReply)?;
        let sent = Some((micros / MICROS_PER_SECOND, micros % MICROS_PER_SECOND));
        let part = Fields::parse(Tag::EncApRepPart, &part).filter(|part| part.time(0).zip(part.integer(1)) == sent)?;
        self.context.key = part.key_or(2, &self.context.key)?;
        (self.context.has_acceptor_subkey, self.unconfirmed) = (part.get(2).is_some(), None);
        Some((Vec::new(), false))
    }
}

impl Drop for Initiated {
    /// A server that has not accepted the ticket may have a new key, so the next connection gets a new ticket.
    fn drop(&mut self) {
        if self.unconfirmed.is_some() {
            self.slot.invalidate();
        }
    }
}
