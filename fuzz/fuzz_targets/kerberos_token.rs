//! A GSSAPI login with an edited ticket, authenticator, AP-REQ (RFC 4120) and wrap token (RFC 4121).
#![no_main]

use std::sync::{Arc, LazyLock};

use jiff::{SignedDuration, Timestamp};
use milena_fuzz::{Edits, OCTET_STRING, SEQUENCE, der, listener};
use milena_security::sasl::{SaslServer, Step};
use picky_krb::crypto::CipherSuite;
use picky_krb::crypto::aes::{AesSize, checksum_sha_aes};

/// Bits of the input's first byte.
const FORGED: u8 = 1;
const SEALED: u8 = 2;
const MUTUAL: u8 = 4;

const AES_128: u8 = 17;
const SERVICE_KEY: [u8; 16] = [1; 16];
const SESSION_KEY: [u8; 16] = [2; 16];
const TICKET_USAGE: i32 = 2;
const AUTHENTICATOR_USAGE: i32 = 11;
const WRAP_USAGE: i32 = 24;
const APPLICATION: u8 = 0x60;
/// The mechanism's object identifier, and the token id of an AP-REQ.
const TOKEN_PREFIX: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01\x00";
const RULES: &str = "RULE:[2:$1@$0](.*@A)s/@.*//L,RULE:[1:$1](.*)s/(a+)/$1-/g/U,DEFAULT";

static SERVER: LazyLock<Arc<SaslServer>> = LazyLock::new(|| {
    let entry = [&b"\0\x02\0\x01A\0\x05kafka\0\x04host"[..], &[0; 8], &[1, 0, AES_128, 0, 16], &SERVICE_KEY].concat();
    let keytab = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&keytab, [&[5, 2, 0, 0, 0, entry.len() as u8], &entry[..]].concat()).unwrap();
    let jaas = format!(
        "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true keyTab={:?} principal=\"kafka/host@A\";",
        keytab.path()
    );
    let settings = [
        ("sasl.enabled.mechanisms", "GSSAPI"),
        ("sasl.kerberos.service.name", "kafka"),
        ("sasl.kerberos.principal.to.local.rules", RULES),
        ("listener.name.l.gssapi.sasl.jaas.config", &jaas),
    ];
    Arc::clone(listener(false, &settings).unwrap().sasl().unwrap())
});

/// A sequence of fields that are numbered from 0. Empty ones are left out.
fn fields(values: &[Vec<u8>]) -> Vec<u8> {
    let present = (0xa0..).zip(values).filter(|(_, value)| !value.is_empty());
    der(SEQUENCE, &present.map(|(tag, value)| der(tag, value)).collect::<Vec<_>>().concat())
}

fn message(tag: u8, values: &[Vec<u8>]) -> Vec<u8> {
    der(APPLICATION | tag, &fields(values))
}

fn integer(value: u16) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_u16(value))
}

fn no_flags() -> Vec<u8> {
    der(0x03, &[0; 5])
}

fn text(value: &str) -> Vec<u8> {
    der(0x1b, value.as_bytes())
}

fn time(hours_from_now: i64) -> Vec<u8> {
    let time = Timestamp::now() + SignedDuration::from_hours(hours_from_now);
    der(0x18, time.strftime("%Y%m%d%H%M%SZ").to_string().as_bytes())
}

fn name(first: &str) -> Vec<u8> {
    fields(&[integer(1), der(SEQUENCE, &[text(first), text("host")].concat())])
}

fn typed(kind: u16, bytes: &[u8]) -> Vec<u8> {
    fields(&[integer(kind), der(OCTET_STRING, bytes)])
}

fn encrypt(key: &[u8], usage: i32, plain: &[u8]) -> Option<Vec<u8>> {
    CipherSuite::Aes128CtsHmacSha196.cipher().encrypt(key, usage, plain).ok()
}

fn encrypted_data(key: &[u8], usage: i32, plain: &[u8]) -> Option<Vec<u8>> {
    Some(fields(&[integer(AES_128.into()), integer(1), der(OCTET_STRING, &encrypt(key, usage, plain)?)]))
}

fn first_token(options: u8, [ticket, authenticator, request]: &mut [Edits<'_>; 3]) -> Option<Vec<u8>> {
    // The client must be the same in both parts for an edited name to reach the rules.
    let realm = der(0x1b, &request.bytes("A"));
    let client = request.der(&name("alice"));
    let key = typed(AES_128.into(), &SESSION_KEY);
    let part = [no_flags(), key.clone(), realm.clone(), client.clone(), typed(1, &[]), time(0), time(0), time(1)];
    let service_key = if options & FORGED == 0 { SERVICE_KEY } else { SESSION_KEY };
    let part = encrypted_data(&service_key, TICKET_USAGE, &ticket.der(&message(3, &part)))?;
    let ticket = message(1, &[integer(5), text("A"), name("kafka"), part]);

    let flags: u32 = if options & MUTUAL == 0 { 0x20 } else { 0x22 };
    let checksum = typed(0x8003, &[&16_u32.to_le_bytes()[..], &[0; 16], &flags.to_le_bytes()].concat());
    let part = message(2, &[integer(5), realm, client, checksum, integer(0), time(0), key, integer(0)]);
    let part = encrypted_data(&SESSION_KEY, AUTHENTICATOR_USAGE, &authenticator.der(&part))?;
    let body = request.der(&message(14, &[integer(5), integer(14), no_flags(), ticket, part]));
    let token = der(APPLICATION, &[request.bytes(TOKEN_PREFIX), body].concat());
    Some(request.bytes(token))
}

fn wrap_token(options: u8, edits: &mut Edits<'_>) -> Option<Vec<u8>> {
    let header = |trailer| [[5, 4, options & SEALED, 0xff, 0, trailer, 0, 0], [0; 8]].concat();
    let payload = edits.bytes([1, 0, 0, 0]);
    let protected = edits.bytes([payload.clone(), header(0)].concat());
    Some(edits.bytes(if options & SEALED == 0 {
        [header(12), payload, checksum_sha_aes(&SESSION_KEY, WRAP_USAGE, &protected, &AesSize::Aes128).ok()?].concat()
    } else {
        [header(0), encrypt(&SESSION_KEY, WRAP_USAGE, &protected)?].concat()
    }))
}

fn log_in(options: u8, input: &[u8]) -> Option<Step> {
    let [mut wrap, mut first @ ..] = Edits::parse(input);
    let mut exchange = SERVER.begin("GSSAPI").unwrap();
    SERVER.step(&mut exchange, &first_token(options, &mut first)?).ok()?;
    assert_eq!(options & FORGED, 0, "a ticket for another key was accepted");
    if options & MUTUAL != 0 {
        SERVER.step(&mut exchange, &[]).ok()?;
    }
    SERVER.step(&mut exchange, &wrap_token(options, &mut wrap)?).ok()
}

libfuzzer_sys::fuzz_target!(
    init: for options in [0, SEALED] {
        assert!(matches!(log_in(options, &[]), Some(Step::Done { user, .. }) if user == "alice"));
    },
    |data: &[u8]| {
        if let [options, input @ ..] = data {
            log_in(*options, input);
        }
    }
);
