//! The certificates and host names, each with its expected verdict.

use std::net::IpAddr;

use super::issue::{COMMON_NAME, Key, NULL, PRINTABLE, TRUE, Template, UTF8, bits, der, oid, rdn, sequence};
use Verdict::{Accepted, OnlyJava, Rejected};

const KEY_USAGE: &str = "2.5.29.15";
const ALTERNATIVE_NAMES: &str = "2.5.29.17";
const BASIC_CONSTRAINTS: &str = "2.5.29.19";
const EXTENDED_USAGE: &str = "2.5.29.37";
const NETSCAPE_TYPE: &str = "2.16.840.1.113730.1.1";
const EMAIL: &str = "1.2.840.113549.1.9.1";
const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";
const HOST: &str = "kafka.test";
const NEEDS_ISSUER: Verdict = OnlyJava("add \"CN=intermediate\" to the trust store");

/// The principals of a TeletexString and a BMPString. Java 25 agrees, but Java 17 reads their bytes as UTF-8.
pub(super) const GARBLED_BY_JAVA_17: [&str; 2] = ["CN=Jürgen", "CN=aü"];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Verdict {
    Accepted,
    Rejected,
    /// A row of docs/reference/differences.md, with a part of Milena's error.
    OnlyJava(&'static str),
}

fn accepted_if(condition: bool) -> Verdict {
    if condition { Accepted } else { Rejected }
}

#[derive(Clone)]
pub(super) struct Case {
    pub(super) name: String,
    pub(super) key: Key,
    pub(super) chain: Vec<Vec<u8>>,
    pub(super) trusted: Vec<Vec<u8>>,
    /// The host of a server's certificate. `None` for a client's.
    pub(super) host: Option<&'static str>,
    pub(super) principal: Option<&'static str>,
    pub(super) verdict: Verdict,
}

impl Case {
    /// A client's certificate. Each member of `path` has issued the one before it, and the last is trusted.
    fn new(name: impl Into<String>, path: &[Template], verdict: Verdict) -> Self {
        let chain = path.windows(2).map(|pair| pair[0].issued_by(&pair[1])).collect();
        let trusted = vec![path.last().unwrap().issued_by(&root())];
        Self { name: name.into(), key: path[0].key, chain, trusted, host: None, principal: None, verdict }
    }

    fn in_both_roles(self) -> [Self; 2] {
        [Self { host: Some(HOST), ..self.clone() }, self]
    }
}

fn peer() -> Template {
    Template::new(HOST, Key::P256(0))
}

fn authority(template: Template) -> Template {
    template.with(BASIC_CONSTRAINTS, true, &sequence(&[TRUE]))
}

fn intermediate() -> Template {
    authority(Template::new("intermediate", Key::P256(1)))
}

fn root() -> Template {
    authority(Template::new("root", Key::P256(2)))
}

/// A peer with names such as `CN:a DNS:b IP:::1`.
fn named(names: &str) -> Template {
    let mut template = Template { subject: rdn("2.5.4.10", UTF8, "Acme"), ..peer() };
    let mut alternative = Vec::new();
    for (kind, name) in names.split(' ').filter_map(|it| it.split_once(':')) {
        match (kind, name.parse()) {
            ("CN", _) => template.subject.extend(rdn(COMMON_NAME, UTF8, name)),
            ("IP", Ok(IpAddr::V4(ip))) => alternative.extend(der(0x87, &ip.octets())),
            ("IP", Ok(IpAddr::V6(ip))) => alternative.extend(der(0x87, &ip.octets())),
            ("URI", _) => alternative.extend(der(0x86, name.as_bytes())),
            _ => alternative.extend(der(0x82, name.as_bytes())),
        }
    }
    if alternative.is_empty() { template } else { template.with(ALTERNATIVE_NAMES, false, &sequence(&[&alternative])) }
}

pub(super) fn all() -> Vec<Case> {
    let symmetric = [peers(), authorities(), chains()].into_iter().flatten().flat_map(Case::in_both_roles);
    symmetric.chain([signatures(), usages(), constraints(), hosts(), principals()].concat()).collect()
}

fn signatures() -> Vec<Case> {
    let mut cases = Vec::new();
    let mut add = |key, hash, salt, verdict| {
        let name = format!("signed by {key:?} with SHA-{hash} and the salt {salt:?}");
        let path = [Template { hash, salt, ..peer() }, Template { key, ..intermediate() }, root()];
        cases.push(Case::new(format!("{name}, direct"), &path[..2], verdict));
        let mut case = Case::new(name, &path, verdict);
        cases.push(case.clone());
        *case.chain[0].last_mut().unwrap() ^= 1;
        cases.push(Case { name: case.name + ", altered", verdict: Rejected, ..case });
    };
    for hash in [224, 256, 384, 512] {
        for key in [Key::P256(1), Key::P384, Key::P521, Key::Rsa] {
            add(key, hash, None, Accepted);
        }
        for salt in [0, 20, hash / 8, 128, 254 - hash / 8] {
            add(Key::Rsa, hash, Some([salt; 2]), Accepted);
        }
    }
    add(Key::Ed25519, 256, None, Accepted);
    add(Key::Rsa, 256, Some([32, 33]), Rejected);
    add(Key::Pss(None), 256, Some([222; 2]), Accepted);
    for (hash, salt, verdict) in [(256, 32, Accepted), (256, 64, Accepted), (256, 20, Rejected), (384, 48, Rejected)] {
        add(Key::Pss(Some((256, 32))), hash, Some([salt; 2]), verdict);
    }
    cases
}

/// Each peer is tried directly under the root, under an intermediate, and under that intermediate when it is trusted.
fn peers() -> Vec<Case> {
    let uri = der(0x86, b"urn:example:list");
    let policy = |qualifiers: &[u8]| sequence(&[&sequence(&[&oid("1.2.3"), qualifiers])]);
    let qualifiers = sequence(&[&sequence(&[&oid("1.3.6.1.5.5.7.2.1"), &der(0x16, b"urn:example:policy")])]);
    let crl = sequence(&[&sequence(&[&der(0xa0, &der(0xa0, &uri))])]);
    let names = sequence(&[&der(0x82, HOST.as_bytes())]);
    let nameless =
        |is_critical| Template { subject: Vec::new(), ..peer() }.with(ALTERNATIVE_NAMES, is_critical, &names);
    let qualified = peer().with("2.5.29.32", true, &policy(&qualifiers));
    let mut cases = Vec::new();
    for (name, peer, verdict) in [
        ("P-256", peer(), Accepted),
        ("P-384", Template { key: Key::P384, ..peer() }, Accepted),
        ("P-521", Template { key: Key::P521, ..peer() }, Accepted),
        ("Ed25519", Template { key: Key::Ed25519, ..peer() }, Accepted),
        ("RSA", Template { key: Key::Rsa, ..peer() }, Accepted),
        ("CA flag", authority(peer()), NEEDS_ISSUER),
        ("version 1", Template { version: 1, ..peer() }, NEEDS_ISSUER),
        ("version 2", Template { version: 2, ..peer() }, NEEDS_ISSUER),
        ("version 4", Template { version: 4, ..peer() }, NEEDS_ISSUER),
        ("valid from 1960", Template { years: [1960, 9999], ..peer() }, NEEDS_ISSUER),
        ("expired", Template { years: [2020, 2021], ..authority(peer()) }, Rejected),
        ("not valid yet", Template { years: [9000, 9999], ..peer() }, Rejected),
        ("critical policy", peer().with("2.5.29.32", true, &policy(&[])), NEEDS_ISSUER),
        ("qualified policy", peer().with("2.5.29.32", false, &policy(&qualifiers)), Accepted),
        ("missing explicit policy", peer().with("2.5.29.36", false, &sequence(&[&der(0x80, &[0])])), Rejected),
        ("critical inhibitAnyPolicy", peer().with("2.5.29.54", true, &der(2, &[0])), NEEDS_ISSUER),
        ("unknown extension", peer().with("1.2.3", false, NULL), Accepted),
        ("unknown critical extension", peer().with("1.2.3", true, NULL), Rejected),
        ("repeated extension", peer().with("1.2.3", false, NULL).with("1.2.3", false, NULL), Rejected),
        ("CRL", peer().with("2.5.29.31", false, &crl), Accepted),
        ("critical CRL", peer().with("2.5.29.31", true, &crl), Rejected),
        ("critical key identifier", peer().with("2.5.29.14", true, &der(4, b"id")), Rejected),
        ("critical Netscape type", peer().with(NETSCAPE_TYPE, true, &bits(&[0xc0])), Rejected),
        ("malformed key usage", peer().with(KEY_USAGE, true, NULL), Rejected),
        ("no subject, critical names", nameless(true), Accepted),
        ("no subject", nameless(false), Rejected),
    ] {
        let direct = accepted_if(verdict != Rejected);
        cases.push(Case::new(format!("{name}, direct"), &[peer.clone(), root()], direct));
        let forged = vec![peer.issued_by(&Template { key: Key::P256(3), ..root() })];
        let case = Case::new(name, &[peer, intermediate(), root()], verdict);
        let trusted = case.chain[1..].to_vec();
        cases.push(Case { name: format!("{name}, trusted issuer"), trusted, verdict: direct, ..case.clone() });
        if verdict == NEEDS_ISSUER {
            cases.push(Case { name: format!("{name}, forged"), chain: forged, verdict: Rejected, ..case.clone() });
        }
        cases.push(case);
    }
    // Java ignores policies below an authority that has none.
    let path = [qualified, intermediate(), root()];
    cases.push(Case::new("critical qualified policy", &path, OnlyJava("marked critical")));
    cases.push(Case::new("critical qualified policy, direct", &path[..2], Rejected));
    cases
}

/// Each authority has one verdict in the trust store, and one as an intermediate.
fn authorities() -> Vec<Case> {
    let bare = || Template { extensions: Vec::new(), ..intermediate() };
    let with = |id, is_critical, value: &[u8]| intermediate().with(id, is_critical, value);
    let mut cases = Vec::new();
    for (name, issuer, if_trusted, if_sent) in [
        ("no basic constraints", bare(), Rejected, Rejected),
        ("no CA flag", bare().with(BASIC_CONSTRAINTS, true, &sequence(&[])), Rejected, Rejected),
        ("version 1", Template { version: 1, ..bare() }, OnlyJava("is not a CA"), Rejected),
        ("an expired period", Template { years: [2020, 2021], ..intermediate() }, Accepted, Rejected),
        ("keyCertSign", with(KEY_USAGE, true, &bits(&[0x04])), Accepted, Accepted),
        ("no keyCertSign", with(KEY_USAGE, false, &bits(&[0x82])), Rejected, Rejected),
        ("serverAuth", with(EXTENDED_USAGE, false, &sequence(&[&oid(SERVER_AUTH)])), Accepted, Accepted),
        ("clientAuth", with(EXTENDED_USAGE, true, &sequence(&[&oid(CLIENT_AUTH)])), Accepted, Accepted),
        ("an unknown critical extension", with("1.2.3", true, NULL), Accepted, Rejected),
        (
            "a critical policy",
            with("2.5.29.32", true, &sequence(&[&sequence(&[&oid("1.2.3")])])),
            Accepted,
            NEEDS_ISSUER,
        ),
        ("a required policy", with("2.5.29.36", false, &sequence(&[&der(0x80, &[1])])), Accepted, Rejected),
        ("a policy required later", with("2.5.29.36", false, &sequence(&[&der(0x80, &[2])])), Accepted, Accepted),
    ] {
        cases.push(Case::new(format!("root with {name}, CA flag"), &[authority(peer()), issuer.clone()], if_trusted));
        let path = [peer(), issuer, root()];
        cases.push(Case::new(format!("root with {name}"), &path[..2], if_trusted));
        cases.push(Case::new(format!("intermediate with {name}"), &path, if_sent));
    }
    let old_root = Template { version: 1, extensions: Vec::new(), ..root() };
    cases.push(Case::new("self-signed root of version 1", &[peer(), old_root], Accepted));
    cases
}

fn chains() -> Vec<Case> {
    let mut cases = Vec::new();
    let ordinary = Case::new("", &[peer(), intermediate(), root()], Accepted);
    let [own, issuer] = &ordinary.chain[..] else { unreachable!() };
    let top = &ordinary.trusted[0];
    let mut add = |name: &str, chain: &[&Vec<u8>], trusted: &[&Vec<u8>], verdict| {
        let [chain, trusted] = [chain, trusted].map(|all| all.iter().copied().cloned().collect());
        cases.push(Case { name: name.to_owned(), chain, trusted, verdict, ..ordinary.clone() });
    };
    add("no intermediate", &[own], &[top], Rejected);
    add("with the root", &[own, issuer, top], &[top], Accepted);
    add("out of order", &[own, top, issuer], &[top], Accepted);
    add("too long", &[&[own, issuer][..], &[top; 9]].concat(), &[top], Rejected);
    let namesake = Template { key: Key::P384, ..root() }.issued_by(&root());
    add("another root of that name", &[own, issuer, top], &[&namesake], Rejected);
    add("two roots of one name", &[own, issuer], &[&namesake, top], Accepted);
    let unfit = intermediate().with(KEY_USAGE, true, &bits(&[0x80])).issued_by(&root());
    add("an unfit intermediate first", &[own, &unfit, issuer], &[top], Accepted);
    let pinned = peer().with(KEY_USAGE, true, &bits(&[0x04])).with("1.2.3", true, NULL).issued_by(&peer());
    add("itself trusted", &[&pinned], &[&pinned], Accepted);
    let expired = Template { years: [2020, 2021], ..peer() }.issued_by(&peer());
    add("itself trusted and expired", &[&expired], &[&expired], OnlyJava("Expired"));
    for (tag, name) in [(PRINTABLE, "intermediate"), (UTF8, " Intermediate")] {
        let own = peer().issued_by(&Template { subject: rdn(COMMON_NAME, tag, name), ..intermediate() });
        add(&format!("issuer written {name:?}, direct"), &[&own], &[issuer], Accepted);
        add(&format!("issuer written {name:?}"), &[&own, issuer], &[top], OnlyJava("encoded in two ways"));
    }
    for length in [0, 1] {
        let limit = sequence(&[TRUE, &der(2, &[length])]);
        let upper = Template::new("upper", Key::P256(3)).with(BASIC_CONSTRAINTS, true, &limit);
        let path = [peer(), intermediate(), upper, root()];
        cases.push(Case::new(format!("path length {length}"), &path, accepted_if(length == 1)));
        cases.push(Case::new(format!("root with path length {length}"), &path[..3], Accepted));
    }
    for (tag, id) in [(0x80, 1), (0x80, 2), (0x82, 1), (0x82, 2)] {
        let peer = peer().with("2.5.29.35", false, &sequence(&[&der(tag, &[id])]));
        let path = [peer, root().with("2.5.29.14", false, &der(4, &[1]))];
        cases.push(Case::new(format!("authority key identifier {tag:x} {id}"), &path, accepted_if(id == 1)));
    }
    cases
}

fn usages() -> Vec<Case> {
    let purposes = |ids: &[&str]| der(0x30, &Vec::from_iter(ids.iter().flat_map(|id| oid(id))));
    let mut cases = Vec::new();
    for (id, value, as_server, as_client) in [
        (KEY_USAGE, bits(&[0x80]), Accepted, Accepted),
        (KEY_USAGE, bits(&[0xa4, 0]), Accepted, Accepted),
        (KEY_USAGE, bits(&[0x40]), Rejected, Rejected),
        (KEY_USAGE, bits(&[0x30]), Rejected, Rejected),
        (KEY_USAGE, bits(&[0x08]), Rejected, Rejected),
        (KEY_USAGE, bits(&[0x06]), Rejected, Rejected),
        (EXTENDED_USAGE, purposes(&[SERVER_AUTH]), Accepted, Rejected),
        (EXTENDED_USAGE, purposes(&[CLIENT_AUTH]), Rejected, Accepted),
        (EXTENDED_USAGE, purposes(&["1.2.3", CLIENT_AUTH, SERVER_AUTH]), Accepted, Accepted),
        (EXTENDED_USAGE, purposes(&["2.5.29.37.0"]), Accepted, Accepted),
        (EXTENDED_USAGE, purposes(&["1.3.6.1.5.5.7.3.3"]), Rejected, Rejected),
        (EXTENDED_USAGE, purposes(&["1.3.6.1.4.1.311.10.3.3"]), Accepted, Rejected),
        (EXTENDED_USAGE, purposes(&["2.16.840.1.113730.4.1"]), Accepted, Rejected),
        (EXTENDED_USAGE, purposes(&[]), Rejected, Rejected),
        (NETSCAPE_TYPE, bits(&[0x40]), Accepted, Rejected),
        (NETSCAPE_TYPE, bits(&[0x80]), Rejected, Accepted),
        (NETSCAPE_TYPE, bits(&[]), Rejected, Rejected),
    ] {
        let peer = peer().with(id, false, &value);
        for path in [&[authority(peer.clone()), root()][..], &[peer, intermediate(), root()]] {
            let name = format!("{id} of {value:02x?} in a path of {}", path.len());
            let [server, client] = Case::new(name, path, as_client).in_both_roles();
            cases.extend([Case { verdict: as_server, ..server }, client]);
        }
    }
    cases
}

fn constraints() -> Vec<Case> {
    let domain = der(0x82, b"corp.test");
    let network = der(0x87, &[127, 0, 0, 0, 255, 255, 255, 0]);
    let directory = der(0xa4, &sequence(&[&named("").subject]));
    let mut cases = Vec::new();
    for (subtree, names, if_permitted, if_excluded) in [
        (&domain, "CN:other DNS:a.corp.test", Accepted, Rejected),
        (&domain, "DNS:*.corp.test", Accepted, Rejected),
        (&domain, "DNS:a.corp.test DNS:other.test", Rejected, Rejected),
        (&domain, "CN:a.CORP.test", Accepted, Rejected),
        (&domain, "CN:acorp.test", Rejected, Accepted),
        (&domain, "CN:carol@acme", Accepted, Accepted),
        (&network, "CN:carol IP:127.0.0.1", Accepted, Rejected),
        (&network, "CN:127.0.0.1", Accepted, Rejected),
        (&network, "CN:127.0.1.1", Rejected, Accepted),
        (&directory, "CN:carol", NEEDS_ISSUER, Rejected),
    ] {
        for (kind, tag, verdict) in [("permitted", 0xa0, if_permitted), ("excluded", 0xa1, if_excluded)] {
            let issuer = intermediate().with("2.5.29.30", true, &sequence(&[&der(tag, &sequence(&[subtree]))]));
            let path = [named(names), issuer, root()];
            cases.push(Case::new(format!("{names} and a subtree {kind} by an intermediate"), &path, verdict));
            let is_outside = verdict == Rejected && (names.contains("DNS:") || names.contains("IP:"));
            let verdict = if is_outside { OnlyJava("outside the name constraints") } else { Accepted };
            cases.push(Case::new(format!("{names} and a subtree {kind} by the root"), &path[..2], verdict));
        }
    }
    cases
}

/// Patterns for DNS names and common names, with hosts that match and hosts that do not.
const PATTERNS: &[[&str; 3]] = &[
    ["Kafka.Test", "kafka.test KAFKA.test kafka.test.", "kafka a.kafka.test kafka.test.. kafka.test._"],
    ["kafka.test.", "", "kafka.test kafka.test."],
    [".test", "", "kafka.test test"],
    ["*.headless", "kafka-0.headless 0.headless xn--bcher-kva.headless", "headless a.b.headless a_b.headless"],
    ["*.a.test", "b.a.test b.a.test.", "a.test .a.test b-.a.test *.a.test"],
    ["kafka-*.test", "kafka-0.test", "kafka.test akafka-0.test kafka-0.a.test kafka-.test"],
    ["*-kafka.test", "a-kafka.test", "a-kafka2.test"],
    ["ab*ba.test", "abba.test ab-ba.test", "aba.test"],
    ["a*b*c.test", "abc.test a1b2b3c.test", "ac.test acb.test"],
    ["**.test", "a.test", "a.b.test"],
    ["*.*.test", "a.b.test", "a.test a.b.c.test"],
    ["kafka.*.test", "kafka.a.test", "other.a.test kafka.test"],
    ["*", "", "kafka"],
    ["*.*", "", "kafka.test"],
    ["kafka*", "", "kafka1"],
    ["kafka.*", "", "kafka.test"],
    ["x*.test", "xy.test", "xn--bcher-kva.test"],
    ["xn--bcher-kva.test", "xn--bcher-kva.test", "bcher.test"],
    ["kafka.1", "kafka.1 kafka.1.", "kafka.2"],
    ["*.1", "kafka.1", "127.1"],
    ["123456789012", "123456789012", ""],
    ["1.2.3.256", "1.2.3.256", ""],
    ["kafka_1", "", "kafka_1"],
    ["*.a_b.test", "", "kafka.a_b.test"],
    ["-a.test", "", "-a.test"],
    ["kafka.test\0.other", "", "kafka.test"],
    ["127.0.0.1", "", "127.0.0.1"],
    ["*.0.0.1", "", "127.0.0.1"],
];

/// The same for all names of a certificate.
const NAMES: &[[&str; 3]] = &[
    ["IP:127.0.0.1", "127.0.0.1 127.1 127.0.0.1. 2130706433 ::ffff:127.0.0.1", "127.0.0.2 localhost ::1"],
    ["IP:::1", "::1 [::1] 0:0:0:0:0:0:0:1 ::1%1", "::2 127.0.0.1"],
    ["IP:::ffff:127.0.0.1", "127.0.0.1", ""],
    ["CN:a DNS:b DNS:c", "b c", "a"],
    ["CN:a IP:127.0.0.1 URI:spiffe://b", "a", "b"],
    ["CN:a DNS:b_c", "", "a"],
    ["DNS:a_b DNS:* DNS:c", "c", "a"],
    ["CN:a CN:b", "b", "a"],
    ["", "", "acme"],
];

fn hosts() -> Vec<Case> {
    let mut cases = Vec::new();
    for (prefix, table) in [("DNS:", PATTERNS), ("CN:", PATTERNS), ("", NAMES)] {
        for [names, matching, others] in table {
            let names = format!("{prefix}{names}");
            let case = Case::new(&names, &[named(&names), intermediate(), root()], Accepted);
            for (hosts, verdict) in [(matching, Accepted), (others, Rejected)] {
                cases.extend(hosts.split_whitespace().map(|host| Case { host: Some(host), verdict, ..case.clone() }));
            }
        }
    }
    cases
}

fn principals() -> Vec<Case> {
    let name = |tag, value: &[u8]| rdn(COMMON_NAME, tag, value);
    let attribute = |id: &[u8]| sequence(&[id, &der(UTF8, b"a")]);
    let uuid = der(6, b"\x69\x81\x80\x80\x80\x80\x80\x80\x80\x80\x80\0");
    let keywords = ["2.5.4.6", "2.5.4.8", "2.5.4.7", "2.5.4.9", "0.9.2342.19200300.100.1.25"];
    let subjects = [
        (name(UTF8, "Jürgen 名".as_bytes()), Some("CN=Jürgen 名")),
        (name(UTF8, br##"#a,=+<>;"\/"##), Some(r#"CN=\#a\,\=\+\<\>\;\"\\/"#)),
        (name(UTF8, b"  a  b\0\n "), Some("CN=\\ \\ a  b\\00\n\\ ")),
        (name(UTF8, b""), Some("CN=")),
        (name(PRINTABLE, b"*_@"), Some("CN=*_@")),
        (name(0x14, b"teletex"), Some("CN=teletex")),
        (name(0x14, b"J\xfcrgen"), Some("CN=Jürgen")),
        (name(0x1e, b"\0a\0\xfc"), Some("CN=aü")),
        (name(0x12, b"12"), Some("CN=#12023132")),
        (name(0x1c, b"\0\0\0a"), Some("CN=#1c0400000061")),
        (name(0x8c, b"a"), Some("CN=#8c0161")),
        (keywords.map(|id| rdn(id, PRINTABLE, "a")).concat(), Some("DC=a,STREET=a,L=a,ST=a,C=a")),
        (rdn(EMAIL, 0x16, "a@b"), Some("1.2.840.113549.1.9.1=#1603614062")),
        (rdn("2.5.4.5", PRINTABLE, "7"), Some("2.5.4.5=#130137")),
        (rdn("2.999.1", UTF8, "a"), Some("2.999.1=#0c0161")),
        (der(0x31, &attribute(&uuid)), Some("2.25.1180591620717411303424=#0c0161")),
        (der(0x31, &["2.5.4.11", COMMON_NAME].map(|id| attribute(&oid(id))).concat()), Some("OU=a+CN=a")),
        ([name(UTF8, b"admin"), der(0x31, NULL)].concat(), None),
        (der(0x31, &[&attribute(&oid(COMMON_NAME)), NULL].concat()), None),
    ];
    Vec::from(subjects.map(|(subject, principal)| {
        let name = format!("subject {}", subject.escape_ascii());
        Case {
            principal,
            ..Case::new(name, &[Template { subject, ..peer() }, root()], accepted_if(principal.is_some()))
        }
    }))
}

/// Clients that sign the handshake with `rsa_pss_pss_sha256`, and the keys in their certificates.
pub(super) fn pss_keys() -> [Case; 3] {
    [(Key::Pss(None), Accepted), (Key::Pss(Some((384, 48))), Rejected), (Key::Rsa, Rejected)].map(|(key, verdict)| {
        Case { key: Key::Pss(None), ..Case::new(format!("{key:?}"), &[Template { key, ..peer() }, root()], verdict) }
    })
}

/// The certificate of `milena start --secure`, for a host that Java rejects.
pub(super) fn generated_for_underscore() -> Case {
    let node = Template { subject: rdn(COMMON_NAME, UTF8, "node"), ..named("DNS:kafka_1") };
    let path = [node, authority(Template::new("cluster-ca", Key::P256(2)))];
    Case { host: Some("kafka_1"), ..Case::new("generated", &path, Accepted) }
}
