//! A leader has other records than its follower.

use milena_protocol::messages::PartitionRecord;
use milena_types::{Condition, Offset};

use super::world::run;
use crate::testing::image::id;

fn elected(leader_epoch: i32) -> PartitionRecord<'static> {
    PartitionRecord {
        topic_id: id(1),
        partition_id: 0,
        replicas: vec![2, 1, 3].into(),
        isr: vec![2].into(),
        leader: 2,
        leader_epoch,
        ..Default::default()
    }
}

#[test]
fn a_follower_keeps_the_records_that_differ_and_takes_the_leaders() {
    for (fork, batches) in [(4, &[3, 3][..]), (4, &[3, 3, 3]), (4, &[1]), (0, &[5, 4]), (8, &[1, 1])] {
        run(0, &[], async |world| {
            world.leaders.partition(2, 0).high_watermark = Some(0);
            world.follow(1, &[2; 5]).await;
            world.leaders.partition(2, 0).elect(0, fork);
            world.leaders.partition(2, 0).append(batches);
            world.elect_with(fork + batches.iter().sum::<usize>() as i64, &[]);
            world.caught_up(2, 0).await;
            // The single record ends inside a batch, so the epochs alone remove all that differs.
            assert_eq!(world.partition(0).has_condition(Condition::Kept), batches != [1], "{batches:?}");
        });
    }
}

#[test]
fn a_follower_with_one_record_more_than_its_leader_drops_it() {
    for later in [&[][..], &[2]] {
        run(0, &[], async |world| {
            world.leaders.partition(2, 0).high_watermark = Some(2);
            world.follow(1, &[2, 1]).await;
            world.elect_with(2, later);
            world.caught_up(2, 0).await;
            assert!(!world.partition(0).has_condition(Condition::Kept));
        });
    }
}

#[test]
fn a_tail_is_kept_after_an_unclean_election_even_if_the_leaders_log_starts_after_it() {
    for (leader_epoch, log_start) in [(1, 0), (1, 5), (1000, 0), (1000, 5)] {
        run(0, &[], async |world| {
            world.leaders.partition(2, 0).high_watermark = Some(2);
            world.follow(1, &[2, 2]).await;
            world.leaders.partition(2, 0).elect(leader_epoch, 2);
            world.leaders.partition(2, 0).append(&[3, 3]);
            world.leaders.partition(2, 0).log.set_log_start_offset(Offset(log_start)).unwrap();
            world.apply(&[elected(leader_epoch).into()]);
            world.caught_up(2, 0).await;
            assert_eq!(world.partition(0).has_condition(Condition::Kept), leader_epoch == 1000);
        });
    }
}

#[test]
fn a_log_that_ends_inside_the_leaders_first_batch_is_kept_and_restarts() {
    run(0, &[], async |world| {
        world.follow(1, &[2, 2]).await;
        world.leaders.partition(2, 0).elect(1000, 2);
        world.leaders.partition(2, 0).append(&[3, 3]);
        world.leaders.partition(2, 0).log.set_log_start_offset(Offset(4)).unwrap();
        world.apply(&[elected(1000).into()]);
        world.caught_up(2, 0).await;
        assert!(world.partition(0).has_condition(Condition::Kept));
    });
}

#[test]
fn a_tail_is_kept_if_its_lost_history_had_a_step_like_the_leaders() {
    for (fork, is_kept) in [(2, true), (4, false)] {
        run(0, &[], async |world| {
            world.leaders.partition(2, 0).high_watermark = Some(2);
            world.follow(1, &[2]).await;
            for (leader_epoch, start) in [(1002, 2), (1003, fork)] {
                world.leaders.partition(2, 0).elect(leader_epoch, start);
                world.leaders.partition(2, 0).append(&[2, 2]);
                world.apply(&[elected(leader_epoch).into()]);
                world.caught_up(2, 0).await;
            }
            assert_eq!(world.partition(0).has_condition(Condition::Kept), is_kept, "{fork}");
        });
    }
}
