//! Tests the consumer as a group member against a scripted coordinator.

use std::sync::Arc;
use std::time::Duration;

use milena_protocol::ErrorCode;
use tokio::time::{Instant, timeout};

use super::at;
use super::fake::{Fake, TOPIC};
use crate::consumer::{Consumer, ConsumerBuilder, OffsetReset};
use crate::error::Error;
use crate::test_peer::quick;

const SECOND: Duration = Duration::from_secs(1);

/// A member that auto-commits only when it revokes partitions.
fn member(fake: &Fake, protocol: &str, topics: &[&str]) -> Consumer {
    member_with(fake.client().consumer(), protocol, topics)
}

fn member_with(builder: ConsumerBuilder, protocol: &str, topics: &[&str]) -> Consumer {
    let builder = builder.group_id("g").offset_reset(OffsetReset::Earliest);
    let settings = [("group.protocol", protocol), ("auto.commit.interval.ms", "3600000")];
    let mut consumer = builder.properties(settings).unwrap().build().unwrap();
    consumer.subscribe(topics.iter().copied()).unwrap();
    consumer
}

/// Receives all records of the first `partitions` partitions.
async fn receive_all(fake: &Fake, consumer: &mut Consumer, partitions: usize) {
    let mut missing: i64 = fake.0.lock().logs[..partitions].iter().map(super::fake::Log::end).sum();
    while missing > 0 {
        missing -= consumer.recv().await.unwrap().len() as i64;
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_continue_while_metadata_is_unavailable() {
    let fake = Fake::new(1, 0, 1, 3);
    fake.0.lock().group.assigned = vec![0];
    // One topic is missing, so its metadata is requested repeatedly.
    let client = quick().retry_backoff(SECOND / 50, SECOND / 50).build_over(Arc::new(fake.clone())).unwrap();
    let mut consumer = member_with(client.consumer(), "consumer", &[TOPIC, "missing"]);
    receive_all(&fake, &mut consumer, 1).await;
    fake.0.lock().no_metadata = true;
    fake.0.lock().group.heartbeats.clear();
    assert!(consumer.poll(30 * SECOND).await.unwrap().is_none());
    let heartbeats = fake.0.lock().group.heartbeats.clone();
    assert!(heartbeats.len() >= 20 && heartbeats.iter().all(|epoch| *epoch == 1), "{heartbeats:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "long; `cargo xtask test` runs it"]
async fn an_unauthorized_topic_is_reported_once_and_consumed_once_authorized() {
    for protocol in ["classic", "consumer"] {
        for code in [ErrorCode::TOPIC_AUTHORIZATION_FAILED, ErrorCode::INVALID_TOPIC_EXCEPTION] {
            let fake = Fake::new(1, 0, 1, 3);
            fake.0.lock().topic_code = code;
            let mut consumer = member(&fake, protocol, &[TOPIC]);
            let error = consumer.poll(10 * SECOND).await.unwrap_err();
            assert_eq!((error.code(), error.is_retriable()), (Some(code), false));
            assert!(error.to_string().ends_with(": [t]"), "{error}");
            assert!(consumer.poll(10 * SECOND).await.unwrap().is_none());
            {
                let mut state = fake.0.lock();
                (state.topic_code, state.group.epoch, state.group.assigned) = (ErrorCode::NONE, 2, vec![0]);
            }
            timeout(10 * SECOND, receive_all(&fake, &mut consumer, 1)).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_join_is_reported_and_retried() {
    for protocol in ["classic", "consumer"] {
        let fake = Fake::new(1, 0, 1, 3);
        fake.0.lock().group.assigned = vec![0];
        fake.0.lock().group.codes = vec![ErrorCode::GROUP_AUTHORIZATION_FAILED; 2];
        let mut consumer = member(&fake, protocol, &[TOPIC]);
        for _ in 0..2 {
            let error = consumer.poll(10 * SECOND).await.unwrap_err();
            assert_eq!(error.code(), Some(ErrorCode::GROUP_AUTHORIZATION_FAILED));
        }
        timeout(10 * SECOND, receive_all(&fake, &mut consumer, 1)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn leaving_during_a_partial_revocation_commits_all_partitions() {
    let fake = Fake::new(1, 0, 2, 3);
    fake.0.lock().group.assigned = vec![0, 1];
    let mut consumer = member(&fake, "consumer", &[TOPIC]);
    receive_all(&fake, &mut consumer, 2).await;
    {
        let mut state = fake.0.lock();
        (state.group.epoch, state.group.assigned, state.commit_delay) = (2, vec![1], 10 * SECOND);
    }
    // The commit for the revoked partitions has started, and its response is slow.
    assert!(consumer.poll(5 * SECOND).await.unwrap().is_none());
    consumer.close(60 * SECOND).await.unwrap();
    let state = fake.0.lock();
    let ends: Vec<i64> = state.logs.iter().map(super::fake::Log::end).collect();
    assert_eq!(state.commits, [(2, vec![(0, ends[0])]), (2, vec![(1, ends[1])])]);
    assert_eq!(state.group.heartbeats.last(), Some(&-1));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_unsubscribe_still_stops_consuming() {
    let fake = Fake::new(1, 0, 1, 3);
    fake.0.lock().group.assigned = vec![0];
    let mut consumer = member(&fake, "consumer", &[TOPIC]);
    receive_all(&fake, &mut consumer, 1).await;
    fake.0.lock().commit_delay = 10 * SECOND;
    assert!(timeout(SECOND, consumer.unsubscribe()).await.is_err());
    assert!(consumer.assignment().is_empty() && consumer.subscription().is_empty());
    assert!(matches!(consumer.recv().await, Err(Error::NothingAssigned)));
    assert_eq!(consumer.group_metadata().unwrap().generation, -1);
    // The commit in flight still completes.
    tokio::time::sleep(20 * SECOND).await;
    let state = fake.0.lock();
    assert_eq!(state.commits, [(1, vec![(0, state.logs[0].end())])]);
}

#[tokio::test(start_paused = true)]
async fn a_queued_commit_keeps_the_member_identity_that_it_started_with() {
    let fake = Fake::new(1, 0, 1, 3);
    fake.0.lock().group.assigned = vec![0];
    let mut consumer = member(&fake, "consumer", &[TOPIC]);
    receive_all(&fake, &mut consumer, 1).await;
    fake.0.lock().commit_delay = 10 * SECOND;
    let (first, second) = (consumer.commit_async().unwrap(), consumer.commit_async().unwrap());
    {
        let mut state = fake.0.lock();
        (state.group.epoch, state.group.codes) = (7, vec![ErrorCode::FENCED_MEMBER_EPOCH]);
    }
    // Meanwhile the member loses its partitions and rejoins.
    while consumer.group_metadata().unwrap().generation != 7 {
        drop(consumer.poll(SECOND).await.unwrap());
    }
    assert!(fake.0.lock().commits.is_empty());
    first.await.unwrap();
    second.await.unwrap();
    let generations: Vec<i32> = fake.0.lock().commits.iter().map(|(generation, _)| *generation).collect();
    assert_eq!(generations, [1, 1]);
    assert_eq!(consumer.assignment(), [at(0)]);
}

#[tokio::test(start_paused = true)]
async fn a_commit_waits_for_a_rebalance_in_which_the_member_keeps_its_partitions() {
    let fake = Fake::new(1, 0, 1, 3);
    let client = quick().retry_backoff(SECOND / 10, SECOND).build_over(Arc::new(fake.clone())).unwrap();
    let builder = client.consumer().set("partition.assignment.strategy", "cooperative-sticky").unwrap();
    let mut consumer = member_with(builder, "classic", &[TOPIC]);
    receive_all(&fake, &mut consumer, 1).await;
    {
        let mut state = fake.0.lock();
        (state.group.codes, state.group.join_delay) = (vec![ErrorCode::REBALANCE_IN_PROGRESS], 5 * SECOND);
        (state.group.epoch, state.min_generation) = (2, 2);
    }
    // The member was asked to rejoin, and has done so.
    assert!(consumer.poll(4 * SECOND).await.unwrap().is_none());
    assert_eq!(consumer.group_metadata().unwrap().generation, 1);
    consumer.commit_sync().await.unwrap();
    let state = fake.0.lock();
    let end = state.logs[0].end();
    assert_eq!((state.commits.first(), state.commits.last()), (Some(&(1, vec![(0, end)])), Some(&(2, vec![(0, end)]))));
}

#[tokio::test(start_paused = true)]
async fn a_fenced_member_commits_nothing_until_it_has_rejoined() {
    let fake = Fake::new(1, 0, 1, 3);
    let mut consumer = member(&fake, "classic", &[TOPIC]);
    receive_all(&fake, &mut consumer, 1).await;
    {
        let mut state = fake.0.lock();
        (state.group.codes, state.group.join_delay) = (vec![ErrorCode::ILLEGAL_GENERATION], 10 * SECOND);
        state.group.epoch = 2;
    }
    tokio::time::sleep(5 * SECOND).await;
    // The consumer has not applied the change yet.
    assert_eq!(consumer.assignment(), [at(0)]);
    assert_eq!(consumer.commit_sync().await.unwrap_err().code(), Some(ErrorCode::UNKNOWN_MEMBER_ID));
    assert!(fake.0.lock().commits.is_empty());
    while consumer.group_metadata().unwrap().generation != 2 || consumer.assignment().is_empty() {
        drop(consumer.poll(SECOND).await.unwrap());
    }
    let offsets = [(at(0), crate::CommittedOffset::at(1))];
    consumer.commit_offsets(&offsets).await.unwrap();
    assert_eq!(fake.0.lock().commits, [(2, vec![(0, 1)])]);
}

/// A member that has read partition 0 in generation 1, and has since been rejected with `codes`, last to first.
async fn member_with_stale_positions(fake: &Fake, protocol: &str, codes: &[ErrorCode]) -> Consumer {
    fake.0.lock().group.assigned = vec![0];
    let mut consumer = member(fake, protocol, &[TOPIC]);
    receive_all(fake, &mut consumer, 1).await;
    fake.0.lock().group.codes = codes.to_vec();
    fake.0.lock().group.epoch = 7;
    tokio::time::sleep(20 * SECOND).await;
    assert!(fake.0.lock().group.codes.is_empty());
    assert_eq!(consumer.positions().len(), 1);
    consumer
}

const LOSSES: [(&str, &[ErrorCode]); 5] = [
    ("classic", &[ErrorCode::UNKNOWN_MEMBER_ID]),
    ("classic", &[ErrorCode::ILLEGAL_GENERATION]),
    // The partitions are being revoked when the member is removed.
    ("classic", &[ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::REBALANCE_IN_PROGRESS]),
    ("consumer", &[ErrorCode::FENCED_MEMBER_EPOCH]),
    ("consumer", &[ErrorCode::UNKNOWN_MEMBER_ID]),
];

#[tokio::test(start_paused = true)]
async fn a_transaction_gets_the_generation_in_which_the_positions_were_read() {
    let mut identities = Vec::new();
    for (protocol, codes) in LOSSES {
        let fake = Fake::new(1, 0, 1, 3);
        let mut consumer = member_with_stale_positions(&fake, protocol, codes).await;
        let group = consumer.group_metadata().unwrap();
        identities.push((group.generation, group.member.is_empty()));
        consumer.recv().await.unwrap();
        assert_eq!(consumer.group_metadata().unwrap().generation, 7);
    }
    assert_eq!(identities, [(1, false); LOSSES.len()]);
}

#[tokio::test(start_paused = true)]
async fn the_positions_of_lost_partitions_are_not_committed() {
    for (protocol, codes) in LOSSES {
        let fake = Fake::new(1, 0, 1, 3);
        let mut consumer = member_with_stale_positions(&fake, protocol, codes).await;
        let code = consumer.commit_sync().await.err().and_then(|error| error.code());
        assert_eq!(code, Some(ErrorCode::UNKNOWN_MEMBER_ID), "{protocol} {codes:?}");
        assert!(fake.0.lock().commits.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn leaving_does_not_wait_for_a_rebalance() {
    let fake = Fake::new(1, 0, 1, 3);
    let mut consumer = member(&fake, "classic", &[TOPIC]);
    receive_all(&fake, &mut consumer, 1).await;
    {
        let mut state = fake.0.lock();
        (state.group.codes, state.group.join_delay) = (vec![ErrorCode::REBALANCE_IN_PROGRESS], 3600 * SECOND);
    }
    // The member has revoked all partitions and sent JoinGroup.
    assert!(consumer.poll(10 * SECOND).await.unwrap().is_none());
    assert!(consumer.assignment().is_empty());
    let started = Instant::now();
    consumer.close(60 * SECOND).await.unwrap();
    assert!(started.elapsed() < SECOND, "{:?}", started.elapsed());
    assert_eq!(fake.0.lock().group.left, ["me"]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_leaves_before_it_has_its_id_releases_its_pending_membership() {
    let fake = Fake::new(1, 0, 1, 3);
    {
        let mut state = fake.0.lock();
        (state.group.codes, state.group.join_delay) = (vec![ErrorCode::MEMBER_ID_REQUIRED], 5 * SECOND);
    }
    let mut consumer = member(&fake, "classic", &[TOPIC]);
    assert!(consumer.poll(SECOND).await.unwrap().is_none());
    consumer.close(60 * SECOND).await.unwrap();
    assert_eq!(fake.0.lock().group.left, ["me"]);
}

#[tokio::test(start_paused = true)]
async fn unsubscribe_returns_in_time_when_commits_get_no_response() {
    // With and without a revocation in progress.
    for kept in [vec![1], vec![0, 1]] {
        let fake = Fake::new(1, 0, 2, 3);
        fake.0.lock().group.assigned = vec![0, 1];
        let client = quick().default_api_timeout(5 * SECOND).build_over(Arc::new(fake.clone())).unwrap();
        let mut consumer = member_with(client.consumer(), "consumer", &[TOPIC]);
        receive_all(&fake, &mut consumer, 2).await;
        {
            let mut state = fake.0.lock();
            (state.group.epoch, state.group.assigned, state.commit_delay) = (2, kept, 3600 * SECOND);
        }
        assert!(consumer.poll(5 * SECOND).await.unwrap().is_none());
        // Commits run one at a time.
        let _before = consumer.commit_async().unwrap();
        let left = timeout(6 * SECOND, consumer.unsubscribe()).await;
        assert!(matches!(left, Ok(Err(Error::Timeout { .. }))), "{left:?}");
        assert!(consumer.assignment().is_empty() && consumer.subscription().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_closed_right_after_a_poll_timeout_leaves_with_its_member_id() {
    let fake = Fake::new(1, 0, 1, 3);
    // The first heartbeat response throttles the following requests.
    fake.0.lock().group.throttle_time_ms = 10_000;
    let builder = fake.client().consumer().set("max.poll.interval.ms", "4000").unwrap();
    let mut consumer = member_with(builder, "classic", &[TOPIC]);
    receive_all(&fake, &mut consumer, 1).await;
    tokio::time::sleep(5 * SECOND).await;
    assert!(consumer.fetcher.member.as_ref().unwrap().metadata().member.is_empty());
    assert!(fake.0.lock().group.left.is_empty());
    let closed = consumer.close(60 * SECOND).await;
    assert_eq!(closed.unwrap_err().code(), Some(ErrorCode::UNKNOWN_MEMBER_ID));
    assert!(fake.0.lock().commits.is_empty());
    assert_eq!(fake.0.lock().group.left, ["me"]);
}
