//! The requests that a client sends to a scripted KDC on loopback.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver};

use super::*;
use crate::asn1::Element;
use crate::sasl::kerberos::files::KeytabEntry;

const CANONICALIZE: u32 = 1 << 16;
const TGT: &str = "krbtgt/A@A";

struct Request {
    options: u32,
    types: Vec<i64>,
    /// The encryption type of the timestamp in an AS-REQ.
    timestamp_type: Option<i64>,
}

enum Reply {
    /// A ticket for this server.
    Ticket(&'static str),
    Error(i64),
    /// An error code, a type of pre-authentication data, and the encryption type that it names.
    Hint(i64, i64, i64),
}

fn key(type_id: i64) -> Key {
    Key::new(type_id, vec![1; if matches!(type_id, 17 | 19) { 16 } else { 32 }]).unwrap()
}

fn tgt() -> Ticket {
    Ticket { session_key: key(17), ..issue_with(&key(17), TGT, 0, |part| part) }
}

fn log_in(config: &Config, key_types: &[i64]) -> Result<Ticket, KerberosError> {
    let entry = |id: &i64| KeytabEntry { name: name("alice@A"), version: 1, key: key(*id) };
    kdc::log_in(config, &name("alice@A"), &Vec::from_iter(key_types.iter().map(entry)))
}

/// Starts the KDC of the realm `A`. Returns a client's krb5.conf with `settings`, and the requests.
fn start(settings: &str, script: impl Fn(&Request) -> Reply + Send + 'static) -> (Config, Receiver<Request>) {
    milena_testkit::wait::arm_watchdog();

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut config = Config::default();
    config.parse(&format!("[libdefaults]\n{settings}\n[realms]\nA = {{\nkdc = {address}\n}}"), "", 0).unwrap();

    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let mut length = [0; 4];
            stream.read_exact(&mut length).unwrap();
            let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
            stream.read_exact(&mut bytes).unwrap();

            let (request, reply) = respond(&bytes, &script);
            _ = sender.send(request);
            stream.write_all(&sized(4, &reply)).unwrap();
        }
    });
    (config, requests)
}

fn respond(bytes: &[u8], script: impl Fn(&Request) -> Reply) -> (Request, Vec<u8>) {
    let (fields, tag, usage) = match Fields::parse(Tag::AsReq, bytes) {
        Some(fields) => (fields, Tag::AsRep, Usage::AsReply),
        None => (Fields::parse(Tag::TgsReq, bytes).unwrap(), Tag::TgsRep, Usage::TgsReply),
    };
    let body = fields.nested(4).unwrap();
    let number = |element: Element<'_>| yasna::parse_ber(element.0, |reader| reader.read_i64()).unwrap();
    let timestamp_type = fields.get(3).filter(|_| matches!(tag, Tag::AsRep)).map(|proofs| {
        let timestamp = Fields::parse_list(proofs.0).unwrap()[0].octets(2).unwrap();
        Fields::parse_list(&der::list([timestamp])).unwrap()[0].integer(0).unwrap()
    });
    let types = body.get(8).unwrap().children().unwrap().into_iter().map(number).collect();
    let request = Request { options: body.flags(0).unwrap(), types, timestamp_type };

    let reply = match script(&request) {
        Reply::Ticket(server) => {
            let (realm, server) = (der::text("A"), der::name(&name(server)));
            let part = [
                (0, der::typed(17, key(17).bytes())),
                (2, der::integer(body.integer(7).unwrap())),
                (5, der::time(1)),
                (7, der::time(2)),
                (9, realm.clone()),
                (10, server),
            ];
            let part = der::encrypted(&key(17), usage, &der::message(Tag::EncTgsRepPart, &part));
            der::message(tag, &[(3, realm), (4, der::name(&name("alice@A"))), (5, der::text("ticket")), (6, part)])
        }
        Reply::Error(code) => der::message(Tag::Error, &[(6, der::integer(code))]),
        Reply::Hint(code, method, type_id) => {
            let list = |fields: &[(u8, Vec<u8>)]| der::octets(&der::list([der::fields(fields)]));
            let methods = list(&[(1, der::integer(method)), (2, list(&[(0, der::integer(type_id))]))]);
            der::message(Tag::Error, &[(6, der::integer(code)), (12, methods)])
        }
    };
    (request, reply)
}

#[test]
fn requests_offer_the_encryption_types_of_krb5_conf() {
    let (all, in_keytab) = (&[18, 17, 20, 19][..], &[18, 17, 19][..]);
    for (settings, for_login, for_tickets) in [
        ("", in_keytab, all),
        ("default_tgs_enctypes = aes128-cts-hmac-sha1-96", in_keytab, &[17]),
        ("default_tkt_enctypes = aes256-sha2 aes128-sha2\tAES128-CTS", &[19, 17], all),
        ("permitted_enctypes = aes128-sha1,rc4-hmac, aes256-cts-hmac-sha384-192", &[17], &[17, 20]),
        ("permitted_enctypes = aes128-cts\ndefault_tgs_enctypes = aes256-cts aes256-sha1", &[17], &[18]),
        ("default_tgs_enctypes = aes128-cts-hmac-sha256-128 aes256-cts-hmac-sha1-96", in_keytab, &[19, 18]),
        ("permitted_enctypes = DEFAULT -aes256-cts -rc4", &[17, 19], &[17, 20, 19]),
        ("permitted_enctypes = aes128-sha2 +aes", &[19, 18, 17], &[19, 18, 17, 20]),
        ("permitted_enctypes = rc4-hmac des3-cbc-sha1", in_keytab, all),
    ] {
        let (config, requests) = start(settings, |_| Reply::Ticket(SERVICE));
        log_in(&config, &[19, 17, 18]).unwrap();
        kdc::service_ticket(&config, &tgt(), "kafka", "host").unwrap();
        kdc::renew(&config, &tgt()).unwrap();

        let offered = Vec::from_iter(requests.try_iter().map(|request| request.types));
        assert_eq!(offered, [for_login, for_tickets, for_tickets], "{settings}");
    }
}

#[test]
fn a_keytab_without_a_key_of_a_listed_type_offers_its_own_types() {
    let (config, requests) = start("default_tkt_enctypes = aes256-cts", |_| Reply::Ticket(TGT));
    assert!(log_in(&config, &[17]).is_ok());
    assert_eq!(Vec::from_iter(requests.try_iter().map(|request| request.types)), [[17]]);
}

#[test]
fn the_timestamp_has_the_type_that_the_kdc_names_or_else_the_first_offered() {
    for (code, method, expected) in [(25, Some(19), 18), (25, Some(11), 18), (24, Some(19), 18), (25, None, 17)] {
        let (config, requests) = start("default_tkt_enctypes = aes128-cts aes256-cts", move |request| {
            match (request.timestamp_type, method) {
                (Some(_), _) => Reply::Ticket(TGT),
                (None, Some(method)) => Reply::Hint(code, method, 18),
                (None, None) => Reply::Error(code),
            }
        });
        log_in(&config, &[18, 17]).unwrap();

        let sent = Vec::from_iter(requests.try_iter().map(|request| request.timestamp_type));
        assert_eq!(sent, [None, Some(expected)], "error {code} with {method:?}");
    }
}

#[test]
fn a_rejected_timestamp_is_not_sent_again() {
    let (config, requests) = start("", |_| Reply::Hint(24, 19, 17));
    assert!(matches!(log_in(&config, &[17]), Err(KerberosError::Rejected { code: 24, .. })));
    assert_eq!(requests.try_iter().count(), 2);
}

#[test]
fn a_failed_request_is_repeated_without_the_option_canonicalize() {
    type Script = fn() -> Reply;
    let ticket: Script = || Reply::Ticket(SERVICE);
    let cases: [(Script, Script, &str, &[u32]); _] = [
        (ticket, ticket, SERVICE, &[CANONICALIZE]),
        (|| Reply::Error(13), ticket, SERVICE, &[CANONICALIZE, 0]),
        (|| Reply::Error(7), ticket, SERVICE, &[CANONICALIZE, 0]),
        (|| Reply::Error(13), || Reply::Error(7), "the service is unknown", &[CANONICALIZE, 0]),
        (|| Reply::Ticket("krbtgt/B@A"), ticket, SERVICE, &[CANONICALIZE, 0]),
        (|| Reply::Ticket("krbtgt/B@A"), || Reply::Error(7), "no kdc for the realm \"B\"", &[CANONICALIZE, 0]),
    ];
    for (index, (with, without, expected, options)) in cases.into_iter().enumerate() {
        let (config, requests) = start("", move |request| if request.options == 0 { without() } else { with() });
        let outcome = kdc::service_ticket(&config, &tgt(), "kafka", "host");

        let outcome = outcome.map_or_else(|error| error.to_string(), |ticket| ticket.server.to_string());
        assert!(outcome.contains(expected), "case {index}: {outcome}");
        assert_eq!(Vec::from_iter(requests.try_iter().map(|request| request.options)), options, "case {index}");
    }
}
