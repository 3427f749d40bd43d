use fastrand::Rng;

use super::*;

const CLIENTS: [&str; 4] = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "::1"];
/// Hosts of ACLs, each with the clients that it matches.
const HOSTS: [(&str, &[&str]); 9] = [
    ("*", &CLIENTS),
    ("10.0.0.1", &["10.0.0.1"]),
    ("10.0.0.2/31", &["10.0.0.2", "10.0.0.3"]),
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
            assert_eq!(acls.allows_some(&client, Operation::Write, ResourceType::Topic), expected, "seed {seed}");
        }
        model.keys().for_each(|id| assert!(acls.remove(*id)));
        assert!(acls.by_type.values().all(|it| it.literal.size() + it.prefixed.size() + it.prefix_lengths.len() == 0));
    }
    assert_eq!(outcomes.len(), 4);
}
