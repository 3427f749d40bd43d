//! The server's side. It needs only the keytab, and never contacts a KDC.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aws_lc_rs::digest;
use parking_lot::Mutex;

use super::config::{Config, principal_text};
use super::crypto::{Key, Usage};
use super::der::{self, Fields, Tag};
use super::files::{KeytabEntry, read_keytab};
use super::gss::{self, Context};
use super::replay::ReplayCache;
use super::rules::Rules;
use super::{KerberosError, MICROS_PER_SECOND, Name, now};
use crate::properties::{Properties, SecurityError};
use crate::sasl::SaslError;

/// Active Directory's largest token.
const MAX_TOKEN_BYTES: usize = 64 << 10;
const MAX_REPLAY_ENTRIES: usize = 1 << 18;
/// The ticket flag of a postdated ticket that the KDC has not validated.
const INVALID: u32 = 1 << 24;
const MALFORMED: &str = "not a Kerberos token with AES keys";

/// One for the process, because its listeners share keys.
static REPLAYS: Mutex<ReplayCache> = Mutex::new(ReplayCache::new(MAX_REPLAY_ENTRIES));

pub(in crate::sasl) struct Acceptor {
    /// The setting that holds the JAAS entry.
    setting: String,
    keytab: String,
    /// `None` accepts tickets for every principal in the keytab.
    principal: Option<Name>,
    keys: Mutex<Arc<[KeytabEntry]>>,
    is_unreadable: AtomicBool,
    skew_seconds: i64,
    rules: Rules,
}

/// An exchange whose ticket is valid.
pub(in crate::sasl) struct Accepted {
    client: Name,
    context: Context,
    has_offered: bool,
}

/// The encrypted parts of an AP-REQ.
struct Request {
    is_validated: bool,
    session_key: Key,
    client: Name,
    start: i64,
    end: i64,
    is_mutual: bool,
    micros: i64,
    time: i64,
    subkey: Key,
    sequence: u32,
    hash: [u8; 8],
}

impl Acceptor {
    /// Reads krb5.conf and the keytab. `options` are those of the JAAS entry in the setting `source`.
    pub(in crate::sasl) fn new(
        properties: &Properties,
        source: &str,
        options: &Properties,
    ) -> Result<Self, SecurityError> {
        let invalid = |error: KerberosError| properties.error(source, error);
        let config = Config::load().map_err(invalid)?;
        let keytab = config.keytab(options).filter(|_| principal_text(options).is_some());
        let keytab = keytab.ok_or_else(|| invalid(KerberosError::Options("useKeyTab=true and a principal")))?;
        let principal = config.principal(options).map_err(invalid)?;
        Ok(Self {
            setting: properties.name(source).to_owned(),
            keys: Mutex::new(read_keytab(&keytab, principal.as_ref()).map_err(invalid)?.into()),
            is_unreadable: AtomicBool::new(false),
            skew_seconds: config.skew_seconds().map_err(invalid)?,
            rules: Rules::new(properties, config.default_realm())?,
            keytab,
            principal,
        })
    }

    /// Trims the replay cache, and reads the keytab again. After an error, which is returned once, the keys stay.
    pub(in crate::sasl) fn refresh(&self) -> Result<(), SecurityError> {
        // The margin covers a login that has read the clock already.
        REPLAYS.lock().expire((now() - self.skew_seconds - 60) * MICROS_PER_SECOND);
        let read = read_keytab(&self.keytab, self.principal.as_ref()).map(|keys| *self.keys.lock() = keys.into());
        if self.is_unreadable.swap(read.is_err(), Ordering::Relaxed) {
            return Ok(());
        }
        read.map_err(|error| SecurityError { key: self.setting.clone(), reason: error.to_string() })
    }

    /// Evaluates the client's next token. Returns the server's, and at the end the user.
    pub(in crate::sasl) fn step(
        &self,
        state: &mut Option<Accepted>,
        token: &[u8],
    ) -> Result<(Vec<u8>, Option<String>), SaslError> {
        match state {
            _ if token.len() > MAX_TOKEN_BYTES => Err(SaslError::Kerberos(MALFORMED)),
            None => {
                let (accepted, reply) = self.verify(token).map_err(SaslError::Kerberos)?.accept();
                *state = Some(accepted);
                Ok((reply, None))
            }
            Some(accepted) if !accepted.has_offered => {
                accepted.has_offered = true;
                Ok((accepted.context.no_layer_token(), None))
            }
            Some(Accepted { client, context, .. }) if context.agrees_to_no_layer(token) => {
                let user =
                    self.rules.apply(client).map_err(|error| SaslError::Unmapped(format!("{client}: {error}")))?;
                let user = user.ok_or_else(|| SaslError::Unmapped(client.to_string()))?;
                Ok((Vec::new(), Some(user)))
            }
            Some(_) => Err(SaslError::Kerberos("the choice of a security layer is invalid")),
        }
    }

    fn verify(&self, token: &[u8]) -> Result<Request, &'static str> {
        let message = gss::unframe(gss::AP_REQ, token).ok_or(MALFORMED)?;
        let message = Fields::parse(Tag::ApReq, &message).ok_or(MALFORMED)?;
        let ticket = message.get(3).and_then(|it| Fields::parse(Tag::Ticket, it.0)).ok_or(MALFORMED)?;
        let (server, keys) = (ticket.name(1).ok_or(MALFORMED)?, Arc::clone(&self.keys.lock()));
        // An Active Directory account has one key for all its service names, and a keytab often lists only one of them.
        // So, as in Java, the key decides. The name is outside of the ticket's encrypted part, and proves nothing.
        let is_listed = keys.iter().any(|entry| entry.name.matches(&server));
        let mut keys = keys.iter().filter(|entry| !is_listed || entry.name.matches(&server));
        // Every version is tried, because keytabs for Active Directory often have a wrong one.
        let ticket = keys.find_map(|entry| ticket.decrypt(3, &entry.key, Usage::Ticket));
        let ticket = ticket.ok_or(if is_listed {
            "no AES key in the keytab decrypts the ticket"
        } else {
            "the ticket is for another service"
        })?;
        let (request, now) = (Request::parse(&ticket, &message).ok_or(MALFORMED)?, now());
        if !request.is_validated || request.start > now + self.skew_seconds {
            Err("the ticket is not valid yet")
        } else if request.end < now - self.skew_seconds {
            Err("the ticket has expired")
        } else if (request.time - now).abs() > self.skew_seconds {
            Err("the clock skew is too great")
        } else {
            let entry = (request.time * MICROS_PER_SECOND + request.micros, request.hash);
            if REPLAYS.lock().insert(&request.client, entry) { Ok(request) } else { Err("the request is a replay") }
        }
    }
}

impl Request {
    /// Takes the decrypted part of the ticket, and the AP-REQ.
    fn parse(ticket: &[u8], message: &Fields<'_>) -> Option<Self> {
        let ticket = Fields::parse(Tag::EncTicketPart, ticket)?;
        let session_key = ticket.key(1)?;
        let authenticator = message.decrypt(4, &session_key, Usage::Authenticator)?;
        let authenticator = Fields::parse(Tag::Authenticator, &authenticator)?;
        let checksum = authenticator.nested(3).filter(|it| it.integer(0) == Some(gss::CHECKSUM_TYPE))?;
        Some(Self {
            is_validated: ticket.flags(0)? & INVALID == 0,
            client: ticket.name(2).filter(|client| authenticator.name(1).as_ref() == Some(client))?,
            start: ticket.time(6).or(ticket.time(5))?,
            end: ticket.time(7)?,
            is_mutual: checksum.octets(1)?.get(gss::FLAGS_AT)? & gss::MUTUAL != 0,
            micros: authenticator.integer(4).filter(|micros| (0..MICROS_PER_SECOND).contains(micros))?,
            time: authenticator.time(5)?,
            subkey: authenticator.key_or(6, &session_key)?,
            sequence: authenticator.integer(7).unwrap_or(0) as u32,
            hash: *digest::digest(&digest::SHA256, &message.nested(4)?.octets(2)?).as_ref().first_chunk()?,
            session_key,
        })
    }

    /// Returns the state and the server's first token.
    fn accept(self) -> (Accepted, Vec<u8>) {
        let Self { client, is_mutual, subkey, sequence, .. } = self;
        // With a new key, a recorded exchange fails even after a restart has emptied the replay cache.
        let key = if is_mutual { Key::random(subkey.kind) } else { subkey };
        let context = Context { key, is_acceptor: true, has_acceptor_subkey: is_mutual, sequence };
        let token = if is_mutual {
            let part = [
                (0, der::time(self.time)),
                (1, der::integer(self.micros)),
                (2, der::typed(context.key.kind.id, context.key.bytes())),
                (3, der::integer(sequence.into())),
            ];
            let part = der::encrypted(&self.session_key, Usage::ApReply, &der::message(Tag::EncApRepPart, &part));
            let reply = [(0, der::integer(der::VERSION)), (1, der::integer(Tag::ApRep as i64)), (2, part)];
            gss::frame(gss::AP_REP, &der::message(Tag::ApRep, &reply))
        } else {
            context.no_layer_token()
        };
        (Accepted { client, context, has_offered: !is_mutual }, token)
    }
}
