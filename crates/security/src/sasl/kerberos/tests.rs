//! Both sides with tickets that the tests issue. The `kerberos` step of `cargo xtask test` uses a real KDC.

mod exchanges;

use std::sync::Arc;

use tempfile::NamedTempFile;

use super::config::Config;
use super::crypto::{Key, TYPES, Usage};
use super::der::{self, Fields, Tag};
use super::initiator::Slot;
use super::replay::ReplayCache;
use super::rules::Rules;
use super::ticket::Ticket;
use super::*;
use crate::dns::tests::HOSTS;
use crate::mapping_table::assert_table;
use crate::properties::Properties;
use crate::sasl::SaslError;
use crate::seeded::{assert_mixed, mutate, rounds};

const SERVICE: &str = "kafka/host@A";
const RULES: &str = r"RULE:[2:$1@$0](.*@A)s/@.*//L, RULE:[1:$1@$0](.*@B)s/(.*)@.*/$1-b/, RULE:[1:x$0$1](xC.*)s/o/0/g/U,
    RULE:[1:$1@$0](kept@A),DEFAULT";
const CONFIG: &str = "# comment\n[libdefaults]\n default_realm = A\n clockskew = 2m\n default_realm = B\n[realms]\n A = {\n \
    kdc = one:1\n names = {\n kdc = x\n }\n kdc = \"two\"\n }\n B =\n {\n kdc = three\n }\n[domain_realm]\n.a.test = A\nb.a.test = B";

fn name(text: &str) -> Name {
    Name::parse(text, None).unwrap()
}

fn sized(width: usize, bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes()[4 - width..], bytes].concat()
}

/// A keytab for [`SERVICE`] that begins with a removed entry.
fn keytab(keys: &[&Key]) -> Vec<u8> {
    let entry = |key: &&Key| {
        let name = &b"\0\x02\0\x01A\0\x05kafka\0\x04host"[..];
        sized(4, &[name, &[0; 8], &[1, 0, key.kind.id as u8], &sized(2, key.bytes())].concat())
    };
    [5, 2, 255, 255, 255, 254, 0, 0].into_iter().chain(keys.iter().flat_map(entry)).collect()
}

fn options(keytab: &NamedTempFile) -> Properties {
    let path = keytab.path().to_str().unwrap();
    Properties::from_iter([("useKeyTab", "true"), ("keyTab", path), ("principal", SERVICE), ("serviceName", "kafka")])
}

fn acceptor(key: &Key) -> (Acceptor, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, keytab(&[key])).unwrap();
    (Acceptor::new(&Properties::from_iter([(rules::SETTING, RULES)]), "jaas", &options(&file)).unwrap(), file)
}

/// A one-hour ticket of `alice@B`. `tamper` sees its encrypted part.
fn issue_with(key: &Key, server: &str, starts_in: i64, tamper: impl FnOnce(Vec<u8>) -> Vec<u8>) -> Ticket {
    let (client, server, session_key) = (name("alice@B"), name(server), Key::random(key.kind));
    let (start, end) = (now() + starts_in, now() + starts_in + 3600);
    let part = [
        (0, der::flags(0)),
        (1, der::typed(key.kind.id, session_key.bytes())),
        (2, der::text(&client.realm)),
        (3, der::name(&client)),
        (5, der::time(start)),
        (7, der::time(end)),
    ];
    let part = der::encrypted(key, Usage::Ticket, &tamper(der::message(Tag::EncTicketPart, &part)));
    let encoded = der::message(Tag::Ticket, &[(1, der::text(&server.realm)), (2, der::name(&server)), (3, part)]);
    Ticket { client, server, session_key, start, end, renew_until: 0, encoded }
}

fn issue(key: &Key, starts_in: i64) -> Ticket {
    issue_with(key, SERVICE, starts_in, |part| part)
}

/// Runs an exchange with a client whose clock is `ahead` seconds. `tamper` sees every token.
fn run(
    acceptor: &Acceptor,
    ticket: &Ticket,
    ahead: i64,
    tamper: &mut dyn FnMut(Vec<u8>) -> Vec<u8>,
) -> Result<String, SaslError> {
    let (mut client, mut token) = Initiated::new(ticket, Arc::default(), now_micros() + ahead * MICROS_PER_SECOND);
    let mut state = None;
    loop {
        match acceptor.step(&mut state, &tamper(token))? {
            (_, Some(user)) => return Ok(user),
            (reply, None) => token = client.step(&tamper(reply)).ok_or(SaslError::ServiceKey)?.0,
        }
    }
}

#[test]
fn only_a_current_ticket_of_its_client_for_the_service_logs_in() {
    for kind in &TYPES {
        let key = Key::random(kind);
        let (acceptor, _file) = acceptor(&key);
        for (ticket, ahead, expected) in [
            (issue(&key, 0), 0, "alice-b"),
            (issue(&key, 100), -100, "alice-b"),
            (issue(&key, -3700), 100, "alice-b"),
            (issue(&key, 900), 0, "not valid yet"),
            (issue(&key, -4500), 0, "has expired"),
            (issue(&key, 0), 900, "clock skew"),
            (issue(&key, 0), -900, "clock skew"),
            (issue(&Key::random(kind), 0), 0, "no AES key in the keytab"),
            (issue_with(&Key::random(kind), "http/host@A", 0, |part| part), 0, "another service"),
            (issue_with(&key, "http/balancer@A", 0, |part| part), 0, "alice-b"),
            (issue_with(&key, "KAFKA/Host@A", 0, |part| part), 0, "alice-b"),
            (Ticket { client: name("admin@B"), ..issue(&key, 0) }, 0, "not a Kerberos token"),
            (Ticket { session_key: key.clone(), ..issue(&key, 0) }, 0, "not a Kerberos token"),
        ] {
            let outcome = run(&acceptor, &ticket, ahead, &mut |token| token).unwrap_or_else(|error| error.to_string());
            assert!(outcome.contains(expected), "{expected}: {outcome}");
        }
    }
}

#[test]
fn the_keys_of_every_usage_are_derived_as_in_mit_kerberos() {
    use Usage::*;
    let usages = [
        Timestamp,
        Ticket,
        AsReply,
        TgsChecksum,
        TgsAuthenticator,
        TgsReply,
        Authenticator,
        ApReply,
        AcceptorWrap,
        InitiatorWrap,
    ];
    // From `krb5_c_make_checksum`. Each usage signs the checksum of the one before.
    for (type_id, key_bytes, expected) in [
        (17, 16, "630503d15c9440039116a99a"),
        (18, 32, "f7b8388ae4d6494499456599"),
        (19, 16, "dbd84860d4e3dc8aa80e7e3efce3e6d8"),
        (20, 32, "85d52efafdf60b5dbbb7b93dbaf7900aa771e51d64013491"),
    ] {
        let key = Key::new(type_id, (0..key_bytes).collect()).unwrap();
        let checksum = usages.iter().fold(b"message".to_vec(), |message, usage| key.checksum(*usage, &message));
        assert_eq!(checksum.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), expected, "type {type_id}");
    }
}

#[test]
fn replayed_and_reflected_tokens_are_rejected() {
    let key = Key::random(&TYPES[0]);
    let ([(first, _a), (second, _b)], ticket, mut state) = ([&key; 2].map(acceptor), issue(&key, 0), None);
    let [(_, request), (mut other, _)] = [0, 1].map(|s| Initiated::new(&ticket, Arc::default(), now_micros() + s));
    let (reply, _) = first.step(&mut state, &request).unwrap();
    second.refresh().unwrap();
    assert_eq!(second.step(&mut None, &request), Err(SaslError::Kerberos("the request is a replay")));
    assert_eq!(other.step(&reply), None);
    let (offer, _) = first.step(&mut state, &[]).unwrap();
    assert!(first.step(&mut state, &offer).is_err());
}

#[test]
fn a_full_replay_cache_admits_no_replay_and_locks_out_no_other_client() {
    let (mut cache, [busy, quiet]) = (ReplayCache::new(4), ["busy@A", "quiet@A"].map(name));
    assert!((100..110).all(|time| cache.insert(&busy, (time, [0; 8]))));
    assert!(cache.insert(&quiet, (2, [0; 8])) && cache.insert(&quiet, (1, [0; 8])));
    cache.expire(50);
    assert!(!(100..110).any(|time| cache.insert(&busy, (time, [0; 8]))));
    assert!(cache.insert(&quiet, (2, [0; 8])));
}

#[test]
fn the_keys_follow_the_keytab_unless_it_is_damaged() {
    let [old, new] = [&TYPES[0]; 2].map(Key::random);
    let (acceptor, file) = acceptor(&old);
    for (content, is_reported, expected) in [
        (keytab(&[&old, &new]), false, [true, true]),
        (b"damaged".to_vec(), true, [true, true]),
        (b"damaged".to_vec(), false, [true, true]),
        (keytab(&[&new]), false, [false, true]),
    ] {
        std::fs::write(&file, content).unwrap();
        assert_eq!(acceptor.refresh().is_err(), is_reported);
        assert_eq!([&old, &new].map(|key| run(&acceptor, &issue(key, 0), 0, &mut |token| token).is_ok()), expected);
    }
}

#[test]
fn a_ticket_is_replaced_when_it_expires_or_is_rejected_and_outlasts_a_failure_of_the_kdc() {
    let key = Key::random(&TYPES[0]);
    let initiator = Initiator::new(&Properties::default(), "jaas", &options(&acceptor(&key).1)).unwrap();
    let (slot, [expired, first, second]) = (Arc::<Slot>::default(), [-4000, -100, 0].map(|start| issue(&key, start)));
    let get =
        |next: Option<&Ticket>| initiator.current(&slot, &|_| next.cloned().ok_or(KerberosError::Reply)).unwrap().end;
    assert_eq!([&expired, &first, &second].map(Some).map(get), [expired.end, first.end, first.end]);
    drop(Initiated::new(&first, Arc::clone(&slot), 0));
    assert_eq!(get(Some(&second)), second.end);
    slot.invalidate();
    assert_eq!(get(None), second.end);
}

fn rules(text: &str) -> Option<Rules> {
    Rules::new(&Properties::from_iter([(rules::SETTING, text)]), Some("A")).ok()
}

#[test]
fn the_first_rule_that_fits_gives_the_user() {
    let user = |principal| rules(RULES).unwrap().apply(&name(principal)).unwrap();
    assert_eq!(["Bob/h@A", "Bob@A", "bob@B", "foo@C"].map(|it| user(it).unwrap()), ["bob", "Bob", "bob-b", "XCF00"]);
    assert_eq!(["bob@D", "bob@BB", "bob/h@B", "a/b/c@A", "admin@x/h@A", "kept@A"].into_iter().find_map(user), None);
    for text in ["default", "RULE:[1:$2]", "RULE:[1:$]", "RULE:[1:$1](*)", "RULE:[1:$1]s/a/", "RULE:[:$1]"] {
        assert!(rules(text).is_none(), "{text}");
    }
}

#[test]
fn rules_give_the_same_users_as_in_kafka() {
    assert_table(include_str!("../../../tests/rules/kerberos.tsv"), rules, |rules, text| {
        rules.apply(&name(text)).ok()?
    });
}

#[test]
fn no_later_rule_applies_after_too_much_backtracking() {
    let rules = rules(r"RULE:[1:$1]s/^(a|aa)+\1$/x/,DEFAULT").unwrap();
    assert!(rules.apply(&name(&("a".repeat(64) + "!@A"))).is_err());
}

#[test]
fn a_keytab_is_searched_in_any_letter_case() {
    let (_, file) = acceptor(&Key::random(&TYPES[0]));
    let has = |text| files::read_keytab(&format!("File:{}", file.path().display()), Some(&name(text))).is_ok();
    assert_eq!(["Kafka/HOST@a", "kafka/host2@A", "kafka@A", "kafka/host@B"].map(has), [true, false, false, false]);
}

#[test]
fn dns_completes_a_short_host_name_but_replaces_no_alias() {
    for (setting, host, preferred, fallback) in [
        ("", "NODE1", "node1.a.test", Some("node1")),
        ("rdns = false", "node1", "node1.a.test", Some("node1")),
        ("dns_canonicalize_hostname = No", "node1", "node1", None),
        ("", "Node1.a.test.", "node1.a.test", None),
        ("", "node", "node", None),
        ("", "alias", "alias", None),
        ("", "stale", "stale", None),
        ("", "10.0.0.1", "node1.a.test", Some("10.0.0.1")),
        ("rdns = false", "10.0.0.1", "10.0.0.1", Some("node1.a.test")),
        ("", "10.0.0.3", "10.0.0.3", None),
    ] {
        let mut config = Config::default();
        config.parse(&format!("[libdefaults]\n{setting}"), "", 0).unwrap();
        assert_eq!(config.service_hosts(host, HOSTS), (preferred.to_owned(), fallback.map(str::to_owned)), "{setting}");
    }
}

#[test]
fn krb5_conf_has_nested_values_and_includes() {
    let (dir, mut config) = (tempfile::tempdir().unwrap(), Config::default());
    let include = format!("includedir {}", dir.path().display());
    std::fs::write(dir.path().join("a.conf"), CONFIG).unwrap();
    std::fs::write(dir.path().join("a.conf~"), CONFIG).unwrap();
    config.parse(&include, "", 0).unwrap();
    assert_eq!((config.default_realm(), config.skew_seconds().unwrap()), (Some("A"), 120));
    assert_eq!(["A", "B"].map(|realm| config.kdcs(realm).join(" ")), ["one:1 two", "three"]);
    assert_eq!(["x.a.test", "b.a.test", "a.test"].map(|host| config.realm_of(host)), [Some("A"), Some("B"), None]);
    std::fs::write(dir.path().join("cycle"), &include).unwrap();
    assert!(config.parse(&include, "", 0).is_err());
}

fn fuzz(original: &[u8], is_valid: impl Fn(&[u8]) -> bool) {
    assert!(is_valid(original));
    assert_mixed(rounds(1000).map(|mut rng| is_valid(&mutate(&mut rng, original))));
}

#[test]
fn damaged_files_and_rules_cause_no_panic() {
    let (key, owner) = (Key::random(&TYPES[0]), &b"\0\0\0\x01\0\0\0\x01\0\0\0\x01A\0\0\0\x01u"[..]);
    let cache = [&[5, 4, 0, 0], owner, owner, owner, &[0, 18], &sized(4, key.bytes()), &[0; 37]].concat();
    fuzz(&cache, |bytes| files::parse_cache(bytes).is_some_and(|tickets| tickets.len() == 1));
    fuzz(&keytab(&[&key, &key]), |bytes| files::parse_keytab(bytes).is_some());
    // One rule per round, because compiling patterns is slow.
    assert_mixed(rounds(1000).map(|mut rng| {
        let rule = rng.choice(Vec::from_iter(RULES.split(','))).unwrap();
        let text = mutate(&mut rng, rule.as_bytes());
        rules(&String::from_utf8_lossy(&text)).is_some_and(|it| it.apply(&name("é@B")).is_ok())
    }));
    fuzz(CONFIG.as_bytes(), |text| {
        let mut config = Config::default();
        config.parse(&String::from_utf8_lossy(text), "", 0).and_then(|()| config.skew_seconds()).is_ok()
    });
}

#[test]
fn damaged_replies_of_a_kdc_cause_no_panic() {
    let (key, realm, service) = (Key::random(&TYPES[3]), der::text("A"), der::name(&name(SERVICE)));
    let (session_key, time) = (der::typed(key.kind.id, key.bytes()), der::time(1));
    let part = [
        (0, session_key),
        (2, der::integer(7)),
        (5, time.clone()),
        (7, time),
        (9, realm.clone()),
        (10, service.clone()),
    ];
    let reply = |part: &[u8]| {
        let part = der::encrypted(&key, Usage::AsReply, part);
        der::message(Tag::AsRep, &[(3, realm.clone()), (4, service.clone()), (5, der::text("ticket")), (6, part)])
    };
    let parses = |reply: &[u8], nonce| kdc::parse_reply(reply, Tag::AsRep, &key, Usage::AsReply, nonce).is_some();
    let part = der::message(Tag::EncAsRepPart, &part);
    assert!(!parses(&reply(&part), 8));
    fuzz(&part, |part| parses(&reply(part), 7));
    fuzz(&reply(&part), |reply| parses(reply, 7));
    let list = |fields: &[(u8, Vec<u8>)]| der::octets(&der::list([der::fields(fields)]));
    let methods = list(&[(1, der::integer(19)), (2, list(&[(0, der::integer(18))]))]);
    let error = der::message(Tag::Error, &[(6, der::integer(25)), (12, methods)]);
    fuzz(&error, |error| kdc::preauthentication_types(error).is_some());
}

#[test]
fn damaged_tokens_cause_no_panic_and_change_no_user() {
    let key = Key::random(&TYPES[3]);
    let ((acceptor, _file), ticket) = (acceptor(&key), issue(&key, 0));
    assert_mixed(rounds(1000).map(|mut rng| {
        let mut tamper = |token: Vec<u8>| if token.is_empty() || rng.bool() { token } else { mutate(&mut rng, &token) };
        run(&acceptor, &ticket, 0, &mut tamper).inspect(|user| assert_eq!(user, "alice-b")).is_ok()
    }));
    assert_mixed(rounds(500).map(|mut rng| {
        run(&acceptor, &issue_with(&key, SERVICE, 0, |part| mutate(&mut rng, &part)), 0, &mut |token| token).is_ok()
    }));
    let request = gss::unframe(gss::AP_REQ, &Initiated::new(&ticket, Arc::default(), now_micros()).1).unwrap();
    let plain = Fields::parse(Tag::ApReq, &request).unwrap().decrypt(4, &ticket.session_key, Usage::Authenticator);
    fuzz(&plain.unwrap(), |plain| {
        let fields =
            [(3, ticket.encoded.clone()), (4, der::encrypted(&ticket.session_key, Usage::Authenticator, plain))];
        acceptor.step(&mut None, &gss::frame(gss::AP_REQ, &der::message(Tag::ApReq, &fields))).is_ok()
    });
}

#[test]
fn a_length_that_overflows_is_rejected() {
    let (acceptor, _file) = acceptor(&Key::random(&TYPES[0]));
    // With wrapping addition, this value ends where it begins.
    let value = [&[4, 0x88][..], &(-10_i64).to_be_bytes()].concat();
    let request = der::tagged(der::APPLICATION_0 | Tag::ApReq as u8, &value);
    for token in [[&[der::APPLICATION_0, 0x80][..], &value].concat(), gss::frame(gss::AP_REQ, &request)] {
        assert!(acceptor.step(&mut None, &token).is_err());
    }
}
