use std::collections::{BTreeMap, BTreeSet};

use super::*;

/// The plain algorithm, which visits all members for each topic.
fn oracle(subscriptions: &[BTreeSet<Uuid>], members: &[Assignee<'_>], partitions: &Partitions) -> Vec<Partitions> {
    // For each set of subscribers, its partitions with the subscribers that have them.
    let mut pools = BTreeMap::<Vec<usize>, BTreeMap<(Uuid, i32), BTreeSet<usize>>>::new();
    for (topic, partitions) in partitions {
        let subscribers =
            (0..members.len()).filter(|at| subscriptions[members[*at].subscription].contains(topic)).collect();
        let pool = pools.entry(subscribers).or_default();
        pool.extend(partitions.iter().map(|index| ((*topic, *index), BTreeSet::new())));
    }

    let mut targets = vec![Partitions::new(); members.len()];
    for (subscribers, mut pool) in pools {
        // With 5 subscribers and 2 partitions, for example, each partition gets 3 holders.
        let holders_per_partition = subscribers.len().div_ceil(pool.len().max(1));
        let mut loads = Loads::new(subscribers.len(), pool.len() * holders_per_partition);

        // Members keep their previous partitions first. `subscriber` is an index into `subscribers`, not `members`.
        for (subscriber, member) in subscribers.iter().enumerate() {
            let previous = members[*member].previous.into_iter().flatten();
            for key in previous.flat_map(|(topic, all)| all.iter().map(|index| (*topic, *index))) {
                if let Some(holders) = pool.get_mut(&key)
                    && holders.len() < holders_per_partition
                    && loads.has_capacity(subscriber)
                {
                    holders.insert(subscriber);
                    loads.add(subscriber);
                }
            }
        }

        // The least loaded subscribers fill the remaining places.
        for ((topic, index), holders) in pool {
            let vacancies = holders_per_partition - holders.len();
            let added: Vec<_> = loads.ascending().filter(|it| !holders.contains(it)).take(vacancies).collect();
            for subscriber in &added {
                loads.add(*subscriber);
            }
            for subscriber in holders.into_iter().chain(added) {
                targets[subscribers[subscriber]].entry(topic).or_default().insert(index);
            }
        }
    }
    targets
}

#[test]
fn assignments_are_those_of_the_plain_algorithm() {
    let rng = &mut fastrand::Rng::with_seed(1);
    let topics = |rng: &mut fastrand::Rng| {
        (1..6).filter(|_| rng.u8(..3) > 0).map(|id| Uuid::from_bytes([id; 16])).collect::<BTreeSet<_>>()
    };
    let mut targets = Vec::new();
    for _ in 0..2_000 {
        let subscriptions: Vec<_> = (0..rng.usize(1..5)).map(|_| topics(rng)).collect();
        let partitions =
            topics(rng).into_iter().map(|topic| (topic, (0..rng.i32(0..7)).collect())).collect::<BTreeMap<_, _>>();
        let mut chosen: Vec<_> = (0..rng.usize(..10)).map(|_| rng.usize(..subscriptions.len())).collect();
        chosen.extend(0..subscriptions.len());
        rng.shuffle(&mut chosen);

        let assignee = |(at, subscription)| Assignee { subscription, previous: targets.get(at) };
        let members: Vec<_> = chosen.into_iter().enumerate().map(assignee).collect();
        let next = assign(&subscriptions, &members, &partitions);
        assert_eq!(next, oracle(&subscriptions, &members, &partitions));
        targets = next;
    }
}

#[test]
fn assignments_are_complete_even_and_stable() {
    let (mut rng, mut targets) = (fastrand::Rng::with_seed(1), Vec::<Partitions>::new());
    for _ in 0..500 {
        let (members, count) = (rng.usize(1..12), rng.i32(1..12));
        let partitions = Partitions::from([(Uuid::ONE, (0..count).collect())]);
        let next = |previous: &[Partitions]| {
            let assignee = |at: usize| Assignee { subscription: 0, previous: previous.get(at) };
            assign(&[[Uuid::ONE].into()], &(0..members).map(assignee).collect::<Vec<_>>(), &partitions)
        };
        targets = next(&targets);
        let loads = targets.iter().map(|target| target[&Uuid::ONE].len());
        assert!(loads.clone().max().unwrap() - loads.min().unwrap() <= 1, "{targets:?}");
        for index in 0..count {
            let holders = targets.iter().filter(|target| target[&Uuid::ONE].contains(&index)).count();
            assert_eq!(holders, members.div_ceil(count as usize));
        }
        assert_eq!(next(&targets), targets);
        rng.shuffle(&mut targets);
    }
}

#[test]
fn members_get_only_their_topics() {
    let (a, b) = (Uuid::ZERO, Uuid::ONE);
    let members = [0, 1, 2].map(|subscription| Assignee { subscription, previous: None });
    let targets =
        assign(&[[a].into(), [a, b].into(), [].into()], &members, &[(a, [0, 1].into()), (b, [0].into())].into());
    assert_eq!(targets, [[(a, [0].into())].into(), [(a, [1].into()), (b, [0].into())].into(), Partitions::new()]);
}
