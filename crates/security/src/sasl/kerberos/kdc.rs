//! The AS and TGS exchanges with a KDC (RFC 4120, sections 3.1 and 3.3). They block.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::time::Duration;

use super::config::Config;
use super::crypto::{Key, Usage, random_number};
use super::der::{self, Fields, Tag};
use super::enctypes;
use super::files::KeytabEntry;
use super::ticket::Ticket;
use super::{KRBTGT, KerberosError, MICROS_PER_SECOND, Name, now_micros};

const PORT: u16 = 88;
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_REPLY_BYTES: u32 = 128 << 10;
/// Limit on the realms between a client and a service.
const MAX_REFERRALS: usize = 8;

/// Options of a request.
const CANONICALIZE: u32 = 1 << 16;
const RENEW: u32 = 1 << 1;
const RENEWABLE: u32 = 1 << 23;

/// Types of pre-authentication data.
const PA_TGS_REQ: i64 = 1;
const PA_ENC_TIMESTAMP: i64 = 2;
const PA_ETYPE_INFO: i64 = 11;
const PA_ETYPE_INFO2: i64 = 19;

/// Error codes.
const UNKNOWN_SERVICE: i64 = 7;
const PREAUTH_FAILED: i64 = 24;
const PREAUTH_REQUIRED: i64 = 25;
const SERVICE_UNAVAILABLE: i64 = 29;

/// Gets a ticket-granting ticket (TGT) with the keys of `client`, of which the newest come first.
pub(super) fn log_in(config: &Config, client: &Name, keytab: &[KeytabEntry]) -> Result<Ticket, KerberosError> {
    let (server, nonce) = (Name::service(KRBTGT, &client.realm, &client.realm), random_number());
    let key_of = |id| keytab.iter().map(|entry| &entry.key).find(|key| key.kind.id == id);
    let with_keys = |types: Vec<i64>| Vec::from_iter(types.into_iter().filter(|id| key_of(*id).is_some()));
    // Java gives up without a key of a listed type, but the KDC may well accept another.
    let listed = with_keys(config.as_enctypes());
    let types = if listed.is_empty() { with_keys(enctypes::all()) } else { listed };

    let body = body(0, Some(client), &server, nonce, &types);
    let mut reply = send(config, &server.realm, &request(Tag::AsReq, None, &body))?;
    // As in Java, either error asks for a timestamp, and need not name a type for it.
    if matches!(error_code(&reply), Some(PREAUTH_REQUIRED | PREAUTH_FAILED))
        && let Some(key) = preauthentication_types(&reply).unwrap_or(types).into_iter().find_map(key_of)
    {
        let now = now_micros();
        let time = der::fields(&[(0, der::time(now / MICROS_PER_SECOND)), (1, der::integer(now % MICROS_PER_SECOND))]);
        let proof = (PA_ENC_TIMESTAMP, der::encrypted(key, Usage::Timestamp, &time));
        reply = send(config, &server.realm, &request(Tag::AsReq, Some(proof), &body))?;
    }
    let ticket = keytab.iter().find_map(|entry| parse_reply(&reply, Tag::AsRep, &entry.key, Usage::AsReply, nonce));
    ticket.ok_or_else(|| rejection(&reply, &server))
}

/// Extends a renewable TGT.
pub(super) fn renew(config: &Config, tgt: &Ticket) -> Result<Ticket, KerberosError> {
    grant(config, tgt, RENEW | RENEWABLE, &tgt.server)
}

/// Gets a ticket for a service, through other realms if `domain_realm` or a referral (RFC 6806) leads there.
pub(super) fn service_ticket(
    config: &Config,
    tgt: &Ticket,
    service: &str,
    host: &str,
) -> Result<Ticket, KerberosError> {
    let mapped = config.realm_of(host);
    ticket_in_realm(config, tgt, service, host, mapped).or_else(|error| match (mapped, config.default_realm()) {
        // Java expects an unmapped host in the default realm.
        (None, Some(realm)) if realm != tgt.client.realm && is_unknown_service(&error) => {
            ticket_in_realm(config, tgt, service, host, Some(realm)).map_err(|next| first_unless_retriable(error, next))
        }
        _ => Err(error),
    })
}

pub(super) fn is_unknown_service(error: &KerberosError) -> bool {
    matches!(error, KerberosError::Rejected { code: UNKNOWN_SERVICE, .. })
}

fn first_unless_retriable(first: KerberosError, next: KerberosError) -> KerberosError {
    if matches!(next, KerberosError::Unavailable(_)) { next } else { first }
}

/// Asks for referrals first. As in Java, a failure is followed by an attempt without them, because some KDCs reject the option.
fn ticket_in_realm(
    config: &Config,
    tgt: &Ticket,
    service: &str,
    host: &str,
    realm: Option<&str>,
) -> Result<Ticket, KerberosError> {
    let attempt = |options| follow_referrals(config, tgt, options, service, host, realm);
    match attempt(CANONICALIZE) {
        outcome @ (Ok(_) | Err(KerberosError::Unavailable(_))) => outcome,
        // The rejection of the option hides whether the KDC knows the service.
        Err(KerberosError::Rejected { .. }) => attempt(0),
        Err(error) => attempt(0).map_err(|next| first_unless_retriable(error, next)),
    }
}

fn follow_referrals(
    config: &Config,
    tgt: &Ticket,
    options: u32,
    service: &str,
    host: &str,
    mut destination: Option<&str>,
) -> Result<Ticket, KerberosError> {
    let mut ticket = tgt.clone();
    for _ in 0..MAX_REFERRALS {
        let Some(realm) = ticket.server.granting_realm() else { return Ok(ticket) };
        destination.take_if(|destination| *destination == realm);
        let (first, second) = destination.map_or((service, host), |destination| (KRBTGT, destination));
        ticket = grant(config, &ticket, options, &Name::service(first, second, realm))?;
    }
    Err(KerberosError::Reply)
}

fn grant(config: &Config, tgt: &Ticket, options: u32, server: &Name) -> Result<Ticket, KerberosError> {
    let (key, nonce) = (&tgt.session_key, random_number());
    let body = body(options, None, server, nonce, &config.tgs_enctypes());
    let checksum = der::typed(key.kind.checksum_id, &key.checksum(Usage::TgsChecksum, &body));
    let (proof, _) = tgt.request(0, checksum, Usage::TgsAuthenticator, now_micros());
    let reply = send(config, &server.realm, &request(Tag::TgsReq, Some((PA_TGS_REQ, proof)), &body))?;
    parse_reply(&reply, Tag::TgsRep, key, Usage::TgsReply, nonce).ok_or_else(|| rejection(&reply, server))
}

fn body(options: u32, client: Option<&Name>, server: &Name, nonce: u32, types: &[i64]) -> Vec<u8> {
    der::fields(&[
        (0, der::flags(options)),
        (1, client.map(der::name).unwrap_or_default()),
        (2, der::text(&server.realm)),
        (3, der::name(server)),
        // This end time asks for the longest lifetime that the KDC allows.
        (5, der::time(0)),
        (7, der::integer(nonce.into())),
        (8, der::list(types.iter().copied().map(der::integer))),
    ])
}

fn request(tag: Tag, proof: Option<(i64, Vec<u8>)>, body: &[u8]) -> Vec<u8> {
    let proof = proof.map(|(kind, data)| der::list([der::fields(&[(1, der::integer(kind)), (2, der::octets(&data))])]));
    let (version, kind) = (der::integer(der::VERSION), der::integer(tag as i64));
    der::message(tag, &[(1, version), (2, kind), (3, proof.unwrap_or_default()), (4, body.to_vec())])
}

pub(super) fn parse_reply(reply: &[u8], tag: Tag, key: &Key, usage: Usage, nonce: u32) -> Option<Ticket> {
    let reply = Fields::parse(tag, reply)?;
    let part = reply.decrypt(6, key, usage)?;
    // MIT's KDC uses the second tag in both exchanges.
    let part = Fields::parse(Tag::EncAsRepPart, &part).or_else(|| Fields::parse(Tag::EncTgsRepPart, &part));
    let part = part.filter(|part| part.integer(2) == Some(nonce.into()))?;
    Some(Ticket {
        client: reply.name(3)?,
        server: part.name(9)?,
        session_key: part.key(0)?,
        start: part.time(6).or(part.time(5))?,
        end: part.time(7)?,
        renew_until: part.time(8).unwrap_or(0),
        encoded: reply.get(5)?.0.to_vec(),
    })
}

/// The encryption types that an error names for pre-authentication.
pub(super) fn preauthentication_types(reply: &[u8]) -> Option<Vec<i64>> {
    let methods = Fields::parse(Tag::Error, reply)?.octets(12)?;
    let methods = Fields::parse_list(&methods)?;
    let method = |kind| methods.iter().find(|it| it.integer(1) == Some(kind));
    let info = method(PA_ETYPE_INFO2).or_else(|| method(PA_ETYPE_INFO))?.octets(2)?;
    Fields::parse_list(&info)?.iter().map(|entry| entry.integer(0)).collect()
}

fn error_code(reply: &[u8]) -> Option<i64> {
    Fields::parse(Tag::Error, reply)?.integer(6)
}

fn rejection(reply: &[u8], server: &Name) -> KerberosError {
    let Some(code) = error_code(reply) else { return KerberosError::Reply };
    let reason = match code {
        6 => "the client is unknown",
        UNKNOWN_SERVICE => "the service is unknown",
        14 => "there is no common AES encryption type",
        1 | 18 | 23 => "the client's account is locked or has expired",
        PREAUTH_FAILED | 31 => "the key is wrong or out of date",
        32 => "the ticket-granting ticket has expired",
        37 => "the clock skew is too great",
        _ => "see the KDC's log",
    };
    KerberosError::Rejected { server: server.to_string(), reason, code }
}

/// Tries the realm's KDCs in order, first with TCP and then with UDP.
fn send(config: &Config, realm: &str, request: &[u8]) -> Result<Vec<u8>, KerberosError> {
    let mut error = KerberosError::UnknownRealm(realm.to_owned());
    for transport in [over_tcp, over_udp] {
        for kdc in config.kdcs(realm) {
            let name = kdc.trim_start_matches("tcp/").trim_start_matches("udp/");
            let addresses = name.to_socket_addrs().or_else(|_| (name.trim_matches(['[', ']']), PORT).to_socket_addrs());
            let unavailable = |reason: &str| KerberosError::Unavailable(format!("{kdc:?}: {reason}"));
            error = unavailable("the name has no address");
            for address in addresses.into_iter().flatten() {
                error = match transport(address, request) {
                    Ok(reply) if error_code(&reply) == Some(SERVICE_UNAVAILABLE) => unavailable("it is out of service"),
                    Ok(reply) => return Ok(reply),
                    Err(cause) => unavailable(&cause.to_string()),
                };
            }
        }
    }
    Err(error)
}

fn over_tcp(address: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let (mut stream, mut length) = (TcpStream::connect_timeout(&address, TIMEOUT)?, [0; 4]);
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(&[&(request.len() as u32).to_be_bytes(), request].concat())?;
    stream.read_exact(&mut length)?;
    let mut reply = vec![0; u32::from_be_bytes(length).min(MAX_REPLY_BYTES) as usize];
    stream.read_exact(&mut reply).map(|()| reply)
}

fn over_udp(address: SocketAddr, request: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let (socket, mut reply) = (UdpSocket::bind((any, 0))?, vec![0; u16::MAX.into()]);
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(address)?;
    socket.send(request)?;
    socket.recv(&mut reply).map(|length| reply[..length].to_vec())
}
