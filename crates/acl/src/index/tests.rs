use std::cell::Cell;

use fastrand::Rng;

use super::*;
use crate::filter::AclFilter;

thread_local! {
    pub(super) static VISITS: Cell<usize> = const { Cell::new(0) };
}

const CLIENTS: [&str; 4] = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "::1"];
/// Hosts of ACLs, each with the clients that it matches.
const HOSTS: [(&str, &[&str]); 10] = [
    ("*", &CLIENTS),
    ("10.0.0.1", &["10.0.0.1"]),
    ("10.0.0.2/31", &["10.0.0.2", "10.0.0.3"]),
    ("10.0.0.3/31", &["10.0.0.2", "10.0.0.3"]),
    ("0.0.0.0/0", &["10.0.0.1", "10.0.0.2", "10.0.0.3"]),
    ("10.0.0.*", &[]),
    ("localhost", &[]),
    ("0:0:0:0:0:0:0:1", &["::1"]),
    ("::1", &[]),
    ("::/64", &["::1"]),
];

fn name(rng: &mut Rng) -> String {
    (0..rng.usize(1..4)).map(|_| rng.choice(['a', 'a', 'é', '*']).unwrap()).collect()
}

fn random_acl(rng: &mut Rng) -> Acl {
    Acl {
        resource_type: rng.i8(2..=3),
        resource_name: name(rng),
        pattern_type: rng.i8(3..=4),
        principal: rng.choice(["User:u", "User:u", "User:*", "User:u*", "Group:u"]).unwrap().into(),
        host: if rng.bool() { "*" } else { rng.choice(HOSTS).unwrap().0 }.into(),
        operation: rng.i8(0..=11).max(2),
        permission_type: rng.i8(2..=4).min(3),
    }
}

/// Scans all ACLs for `User:u` and a topic. Returns every correct decision.
fn naive<'a>(acls: &'a BTreeMap<Uuid, Acl>, host: &str, operation: i8, name: &str) -> Vec<Decision<'a>> {
    let on_topic = acls.values().filter(|acl| acl.resource_type == 2).filter(|acl| match acl.pattern_type {
        3 => acl.resource_name == name || acl.resource_name == "*",
        _ => name.starts_with(&acl.resource_name),
    });
    let applies = |acl: &&Acl| {
        let is_implied = matches!((acl.permission_type, acl.operation, operation), (3, 3 | 4 | 6 | 7, 8) | (3, 11, 10));
        ["User:u", "User:*"].contains(&&*acl.principal)
            && HOSTS.iter().any(|(text, clients)| acl.host == *text && clients.contains(&host))
            && (acl.operation == 2 || acl.operation == operation || is_implied)
    };
    let (denying, allowing): (Vec<_>, Vec<_>) =
        on_topic.clone().filter(applies).partition(|acl| acl.permission_type == 2);
    match (denying.len(), allowing.len(), on_topic.count()) {
        (1.., ..) => denying.into_iter().map(Decision::Denied).collect(),
        (_, 1.., _) => allowing.into_iter().map(Decision::Allowed).collect(),
        (.., 1..) => vec![Decision::NoMatch],
        _ => vec![Decision::NoAcls],
    }
}

#[test]
fn the_index_decides_as_a_scan_of_all_acls_does() {
    let mut outcomes = std::collections::HashSet::new();
    for seed in 0..100 {
        let (mut rng, mut acls, mut model) = (Rng::with_seed(seed), Acls::default(), BTreeMap::new());
        for _ in 0..100 {
            let (id, acl) = (Uuid::from_bytes([rng.u8(..40); 16]), random_acl(&mut rng));
            assert_eq!(acls.contains(&acl), model.values().any(|known| *known == acl), "seed {seed}");
            if rng.u8(..4) == 0 {
                assert_eq!(acls.remove(id), model.remove(&id).is_some(), "seed {seed}");
            } else {
                acls.insert(id, acl.clone());
                model.insert(id, acl);
            }
            let (host, name) = (rng.choice(CLIENTS).unwrap(), name(&mut rng));
            let client = Identity { principal: "User:u".into(), host: host.parse().unwrap() };
            for &operation in ResourceType::Topic.operations() {
                let decision = acls.decide(&client, operation, ResourceType::Topic, &name);
                assert!(naive(&model, host, operation as i8, &name).contains(&decision), "seed {seed}: {decision:?}");
                outcomes.insert(format!("{:?}", std::mem::discriminant(&decision)));
            }
            // No ACL has a `z`, so these names stand for all others.
            let names = model.values().flat_map(|acl| [acl.resource_name.clone(), format!("{}z", acl.resource_name)]);
            let expected =
                names.chain(["z".into()]).any(|name| matches!(naive(&model, host, 4, &name)[0], Decision::Allowed(_)));
            assert_eq!(acls.allows_some_write(&client), expected, "seed {seed}");
        }
        model.keys().for_each(|id| assert!(acls.remove(*id)));
        assert!(
            acls.by_type.values().all(|it| it.literal.size() + it.prefixed.size() + it.prefix_lengths.0.len() == 0)
        );
        assert!(acls.by_type.values().all(|it| it.network_lengths.0.is_empty()));
        assert!(acls.by_principal.is_empty() && acls.write_grants.is_empty());
    }
    assert_eq!(outcomes.len(), 4);
}

#[test]
fn the_indexes_find_what_a_scan_with_the_filter_does() {
    let mut matches = 0;
    for seed in 0..50 {
        let (mut rng, mut acls) = (Rng::with_seed(seed), Acls::default());
        for _ in 0..200 {
            acls.insert(Uuid::from_bytes([rng.u8(..); 16]), random_acl(&mut rng));
            acls.remove(Uuid::from_bytes([rng.u8(..); 16]));
        }

        let examples = Vec::from_iter((0..100).map(|_| random_acl(&mut rng)));
        let mut search = AclSearch::new(&acls);
        for example in &examples {
            let mut codes = example.codes().map(|code| if rng.u8(..3) == 0 { code } else { 1 });
            codes[1] = rng.i8(1..=4);
            let [name, principal, host] = [&example.resource_name, &example.principal, &example.host]
                .map(|text| rng.bool().then_some(text.as_str()));
            let filter = AclFilter { codes, name, principal, host };

            let expected = Vec::from_iter(acls.iter().map(|(id, acl)| (id, &**acl)).filter(|it| filter.matches(it.1)));
            let found = search.find(filter);
            assert_eq!(found.count(), expected.len(), "seed {seed}: {filter:?}");
            assert_eq!(found.to_vec(), expected, "seed {seed}: {filter:?}");

            let mut described = Vec::from_iter(acls.matching(filter));
            described.sort_unstable();
            assert_eq!(described, expected, "seed {seed}: {filter:?}");
            matches += expected.len();
        }
    }
    assert!(matches > 10_000, "{matches} matches");
}

fn allow(principal: &str, name: &str, host: &str, operation: Operation) -> Acl {
    Acl {
        resource_type: ResourceType::Topic as i8,
        resource_name: name.into(),
        pattern_type: Acl::LITERAL,
        principal: principal.into(),
        host: host.into(),
        operation: operation as i8,
        permission_type: Acl::ALLOW,
    }
}

fn address(n: usize) -> String {
    format!("10.1.{}.{}", n / 256, n % 256)
}

fn visits(action: impl FnOnce()) -> usize {
    let before = VISITS.get();
    action();
    VISITS.get() - before
}

#[test]
fn an_authorization_does_not_grow_with_the_acls() {
    let client = Identity { principal: "User:u".into(), host: "10.0.0.1".parse().unwrap() };
    let deny = Acl { permission_type: Acl::DENY, ..allow("User:u", "denied.", "*", Operation::Write) };
    let kinds: [fn(usize) -> Acl; 6] = [
        |n| allow(&format!("User:{n}"), &format!("t{n}"), "*", Operation::Write),
        |n| allow(&format!("User:{n}"), "t", "*", Operation::Write),
        |n| allow("User:u", &format!("t{n}"), "*", Operation::Read),
        |n| allow("User:u", "t", &address(n), Operation::Write),
        |n| allow("User:*", &format!("t{n}"), &address(n), Operation::Write),
        |n| allow("User:u", &format!("denied.{n}"), "*", Operation::Write),
    ];

    for (index, kind) in kinds.into_iter().enumerate() {
        let [few, many] = [100, 1000].map(|count| {
            let acls =
                Acls::from_iter((0..count).map(kind).chain([Acl { pattern_type: Acl::PREFIXED, ..deny.clone() }]));
            visits(|| {
                assert!(!acls.allows_some_write(&client));
                assert!(!matches!(
                    acls.decide(&client, Operation::Write, ResourceType::Topic, "t"),
                    Decision::Allowed(_)
                ));
                assert!(acls.contains(&kind(count - 1)));
            })
        });
        assert!(few > 0 && many == few, "kind {index}: {few} and {many} visits");
    }
}

#[test]
fn a_filter_with_a_name_or_a_principal_scans_no_other_acls() {
    let acl = |n| allow(&format!("User:{n}"), &format!("t{n}"), "*", Operation::Read);
    let acls = Acls::from_iter((0..1000).map(acl));
    for (pattern_type, name, principal) in [(3, Some("t7"), None), (2, Some("t7"), None), (1, None, Some("User:7"))] {
        let filter = AclFilter { codes: [1, pattern_type, 1, 1], name, principal, host: None };
        assert_eq!(visits(|| assert_eq!(acls.matching(filter).count(), 1)), 1, "{filter:?}");
    }
}
