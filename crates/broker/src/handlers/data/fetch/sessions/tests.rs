use std::time::Duration;

use milena_memory::{Budget, Use};
use tokio::time::Instant;

use super::*;

fn slot(index: i32) -> Slot {
    let topic = Arc::new(TopicIdentity { name: "t".into(), id: Uuid::ZERO });
    Slot::new(topic, index, Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))
}

fn cache_of(slots: usize) -> FetchSessions {
    FetchSessions::new(slots, Duration::from_secs(120), Budget::default().share(Use::FetchSessions), 0)
}

fn sized(partitions: usize) -> Size {
    Size { partitions, bytes: 1 }
}

fn key() -> TopicKey {
    TopicKey::Name("t".into())
}

fn partitions(count: i32) -> FetchPartitions {
    let mut partitions = FetchPartitions::default();
    for index in 0..count {
        partitions.topic(key()).entry(index, || slot(index));
    }
    partitions
}

fn order(partitions: &mut FetchPartitions) -> Vec<i32> {
    partitions.slots().iter().map(|slot| slot.index).collect()
}

#[test]
fn served_partitions_move_to_the_back_and_are_still_found() {
    let mut partitions = partitions(5);
    partitions.rotate(|at| at == 0 || at == 3);
    assert_eq!(order(&mut partitions), [1, 2, 4, 0, 3]);
    for index in 0..5 {
        assert_eq!(partitions.topic(key()).entry(index, || unreachable!()).index, index);
    }
}

#[test]
fn a_forgotten_partition_is_gone_and_the_others_are_still_found() {
    let mut partitions = partitions(4);
    partitions.forget([(key(), [1, 7])]);
    assert_eq!(order(&mut partitions), [0, 2, 3]);
    for index in [0, 2, 3] {
        assert_eq!(partitions.topic(key()).entry(index, || unreachable!()).index, index);
    }
    assert_eq!(partitions.topic(key()).entry(1, || slot(1)).index, 1);
    assert_eq!(order(&mut partitions), [0, 2, 3, 1]);
}

#[test]
fn the_first_partition_can_be_forgotten_and_come_back() {
    let mut partitions = partitions(3);
    partitions.forget([(key(), [0])]);
    assert_eq!(partitions.topic(key()).entry(0, || slot(0)).index, 0);
    assert_eq!(order(&mut partitions), [1, 2, 0]);
    partitions.rotate(|at| at == 0);
    for index in 0..3 {
        assert_eq!(partitions.topic(key()).entry(index, || unreachable!()).index, index);
    }
}

#[test]
fn nothing_is_kept_of_a_topic_without_partitions() {
    let mut partitions = partitions(2);
    partitions.forget([(key(), [0, 1]), (TopicKey::Id(Uuid::ZERO), [0, 1])]);
    assert!(partitions.is_empty() && partitions.positions.is_empty() && partitions.topics.is_empty());
}

#[test]
fn a_session_requires_its_next_epoch_and_its_use_of_topic_ids() {
    let sessions = cache_of(1);
    let now = Instant::now();
    let id = sessions.begin(&Arc::default(), &Arc::default(), sized(1), true, false, now);
    assert_ne!(id, 0);
    assert_eq!(sessions.resume(id, &Arc::default(), 2, true, now).err(), Some(ErrorCode::INVALID_FETCH_SESSION_EPOCH));
    assert_eq!(
        sessions.resume(id, &Arc::default(), 1, false, now).err(),
        Some(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR)
    );
    assert!(sessions.resume(id, &Arc::default(), 1, true, now).is_ok());
    assert!(sessions.resume(id, &Arc::default(), 2, true, now).is_ok());
    sessions.end(id);
    assert_eq!(sessions.resume(id, &Arc::default(), 3, true, now).err(), Some(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
}

#[test]
fn the_epoch_wraps_to_one() {
    let sessions = cache_of(1);
    let now = Instant::now();
    let id = sessions.begin(&Arc::default(), &Arc::default(), sized(1), true, false, now);
    sessions.shard_of(id).get_mut(&id).unwrap().epoch = i32::MAX;
    assert!(sessions.resume(id, &Arc::default(), i32::MAX, true, now).is_ok());
    assert!(sessions.resume(id, &Arc::default(), 1, true, now).is_ok());
}

#[test]
fn a_full_cache_evicts_only_idle_sessions() {
    let sessions = cache_of(1);
    let now = Instant::now();
    let first = sessions.begin(&Arc::default(), &Arc::default(), sized(1), true, false, now);
    assert_eq!(
        sessions.begin(&Arc::default(), &Arc::default(), sized(1), true, false, now + Duration::from_secs(120)),
        0
    );
    let second =
        sessions.begin(&Arc::default(), &Arc::default(), sized(1), true, false, now + Duration::from_secs(121));
    assert_ne!(second, 0);
    assert_eq!(
        sessions.resume(first, &Arc::default(), 1, true, now).err(),
        Some(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)
    );
    assert_eq!(sessions.counts(), (1, 1));
}

#[test]
fn an_old_session_is_evicted_for_a_larger_one() {
    let sessions = cache_of(1);
    let now = Instant::now();
    let begin = |size, now| sessions.begin(&Arc::default(), &Arc::default(), sized(size), true, false, now);
    let first = begin(1, now);
    assert!(sessions.resize(first, sized(2), now));
    assert_eq!(begin(3, now), 0);
    let later = now + Duration::from_secs(121);
    sessions.resume(first, &Arc::default(), 1, true, later).unwrap();
    assert_eq!(begin(2, later), 0);
    assert_ne!(begin(3, later), 0);
    assert_eq!(
        sessions.resume(first, &Arc::default(), 2, true, later).err(),
        Some(ErrorCode::FETCH_SESSION_ID_NOT_FOUND)
    );
}

#[test]
fn forgotten_partitions_release_their_memory() {
    let mut partitions = partitions(1000);
    partitions.forget([(key(), 2..1000)]);
    assert!(partitions.slots.capacity() < 10 && partitions.positions.capacity() < 10);
}

#[test]
fn recycled_partitions_keep_only_their_capacity() {
    let mut partitions = partitions(3);
    let topic = Arc::downgrade(&partitions.slots()[0].topic);
    FetchPartitions::recycle(Arc::new(Mutex::new(partitions)));
    assert_eq!(topic.strong_count(), 0);
    let reused = Arc::into_inner(FetchPartitions::recycled()).unwrap().into_inner();
    assert!(
        reused.is_empty() && reused.topics.is_empty() && reused.positions.is_empty() && reused.slots.capacity() >= 3
    );
}

#[test]
fn a_follower_evicts_a_consumer_but_no_consumer_evicts_a_follower() {
    let (sessions, now) = (cache_of(1), Instant::now());
    sessions.begin(&Arc::default(), &Arc::default(), sized(9), true, false, now);
    let follower = sessions.begin(&Arc::default(), &Arc::default(), sized(1), true, true, now);
    let later = now + Duration::from_secs(121);
    assert!(sessions.resume(follower, &Arc::default(), 1, true, later).is_ok());
    assert_eq!(sessions.begin(&Arc::default(), &Arc::default(), sized(9), true, false, later), 0);
}

#[test]
fn a_session_is_resumed_while_another_shard_is_locked() {
    let sessions = cache_of(2);
    let now = Instant::now();
    let [first, second] =
        [(); 2].map(|()| sessions.begin(&Arc::default(), &Arc::default(), sized(1), true, false, now));
    assert_ne!(first as usize % cache::SHARDS, second as usize % cache::SHARDS);
    let _locked = sessions.shard_of(first);
    assert!(sessions.resume(second, &Arc::default(), 1, true, now).is_ok());
    assert!(sessions.resume(-second, &Arc::default(), 2, true, now).is_err());
}

#[test]
fn the_limit_and_the_order_of_eviction_cover_all_shards() {
    let sessions = cache_of(3);
    let start = Instant::now();
    let begin = |size, is_followers, second| {
        let now = start + Duration::from_secs(second);
        sessions.begin(&Arc::default(), &Arc::default(), sized(size), true, is_followers, now)
    };
    let ids = [begin(9, false, 0), begin(1, false, 100), begin(2, false, 100)];
    assert_eq!(begin(99, false, 100), 0);
    for kept in [[false, true, true], [false, false, true]] {
        assert_ne!(begin(4, true, 121), 0);
        assert_eq!(ids.map(|id| sessions.shard_of(id).contains_key(&id)), kept, "the idle one, then the smallest");
    }
    ids.into_iter().for_each(|id| sessions.end(id));
    assert_eq!(sessions.counts(), (2, 8));
    assert_ne!(begin(1, false, 121), 0);
}

#[test]
fn concurrent_reactors_do_not_exceed_the_limit() {
    let sessions = &cache_of(50);
    let now = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            let begin =
                move |number| _ = sessions.begin(&Arc::default(), &Arc::default(), sized(1), true, number > 50, now);
            scope.spawn(move || (0..100).for_each(begin));
        }
    });
    assert_eq!(sessions.counts(), (50, 50));
}

#[test]
fn an_eviction_searches_a_part_of_a_large_cache() {
    const SLOTS: usize = 10 * cache::EVICTION_CANDIDATES;
    let sessions = cache_of(SLOTS);
    let (owner, partitions, now) = (Arc::default(), Arc::default(), Instant::now());
    let begin = |now| sessions.begin(&owner, &partitions, sized(1), true, false, now);
    for _ in 0..SLOTS {
        begin(now);
    }

    let searched: usize = sessions.eviction_shards().map(|shard| sessions.shard_of(shard).len()).sum();
    assert!(searched < 2 * cache::EVICTION_CANDIDATES, "{searched}");

    // More than one part has, so the searches must move on.
    for _ in 0..searched + 200 {
        assert_ne!(begin(now + Duration::from_secs(121)), 0);
    }
}

#[test]
fn sessions_stay_within_their_memory_and_a_follower_loses_none_to_consumers() {
    let budget = Budget::new(Some(128 << 20));
    let share = budget.share(Use::FetchSessions);
    let sessions = FetchSessions::new(1000, Duration::from_secs(120), share, 0);
    let now = Instant::now();
    let quarters = |count| Size { partitions: count, bytes: count * share.limit() / 4 };
    let begin = |count, is_followers| {
        sessions.begin(&Arc::default(), &Arc::default(), quarters(count), true, is_followers, now)
    };

    let wait = sessions.memory_for_wait(quarters(1), now).unwrap();
    let consumer = begin(2, false);
    assert_eq!([consumer == 0, begin(2, false) == 0], [false, true]);
    assert_eq!([3, 4].map(|count| sessions.resize(consumer, quarters(count), now)), [true, false]);
    assert!(sessions.memory_for_wait(quarters(1), now).is_none());

    let follower = begin(2, true);
    assert_eq!(sessions.counts(), (1, 2));
    assert_eq!([4, 5].map(|count| sessions.resize(follower, quarters(count), now)), [true, false]);
    drop(wait);
    assert_eq!((share.free(), begin(1, false)), (0, 0));

    let _wait = sessions.memory_for_wait(quarters(1), now + Duration::from_secs(121)).unwrap();
    assert_eq!((sessions.counts(), share.used()), ((0, 0), share.limit() / 4));
}
