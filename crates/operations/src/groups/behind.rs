//! Lag in time. Only a Milena leader reports it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::{Admin, Target};
use milena_protocol::messages::ListOffsetsRequest;
use milena_protocol::messages::list_offsets_request::Position;

use super::PartitionLag;

/// The age from which a group counts as late.
pub const LATE_MS: i64 = 3_600_000;
/// The ages have a time of their own, so that they cost no other figure.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A broker's limit for one request.
const MAX_POSITIONS: usize = 10_000;

/// Sets [`behind_ms`](PartitionLag::behind_ms) where the lag is known and the leader reports an age.
pub async fn add_ages(admin: &Admin, lags: Vec<&mut PartitionLag>) {
    let metadata = admin.client().known();
    let mut by_leader = BTreeMap::<i32, Vec<(&mut PartitionLag, i64)>>::new();
    for it in lags {
        // The start offset of a share group can point at a record that was accepted long ago, so its lag decides.
        let (Some(end), Some(lag @ 0..)) = (it.end, it.lag) else { continue };
        let leader = metadata.topic(&it.partition.topic).and_then(|topic| topic.leader(it.partition.partition));
        if lag == 0 {
            it.behind_ms = Some(0);
        } else if let Some(leader) = leader.filter(|id| !admin.skips(*id)) {
            by_leader.entry(leader).or_default().push((it, end - lag));
        }
    }

    let admin = admin.within(TIMEOUT);
    let mut requests = Vec::new();
    for (leader, lags) in &mut by_leader {
        requests.extend(lags.chunks_mut(MAX_POSITIONS).map(|lags| request(&admin, *leader, lags)));
    }
    join_all(requests).await;
}

async fn request(admin: &Admin, leader: i32, lags: &mut [(&mut PartitionLag, i64)]) {
    let positions = lags.iter().map(|(it, offset)| Position {
        topic: it.partition.topic.to_string().into(),
        partition: it.partition.partition,
        offset: *offset,
    });
    let request = ListOffsetsRequest { replica_id: -1, positions: positions.collect(), ..Default::default() };
    let call = admin.client().call(Target::Broker(leader), &request).versions(6..).once();
    let ages = call.read(|response| Ok(Vec::from_iter(response.ages_ms.iter().copied()))).await.unwrap_or_default();

    for ((it, _), age) in lags.iter_mut().zip(ages) {
        it.behind_ms = (age >= 0).then_some(age);
    }
}

/// The highest known age. It is never zero if a partition with unread records may lack one.
pub fn max_behind_ms<'a>(lags: impl IntoIterator<Item = &'a PartitionLag>) -> Option<i64> {
    let mut max = None;
    let mut has_unknown = false;
    for partition in lags {
        has_unknown |= partition.is_unknown() || (partition.committed.is_some() && partition.behind_ms.is_none());
        max = max.max(partition.behind_ms);
    }
    max.filter(|max| *max > 0 || !has_unknown)
}

#[cfg(test)]
mod tests {
    use milena_client::TopicPartition;

    use super::*;

    #[test]
    fn an_unknown_age_hides_only_a_zero() {
        let lag = |committed, behind_ms| PartitionLag {
            end: Some(9),
            behind_ms,
            ..PartitionLag::new(TopicPartition::new("t", 0), committed)
        };
        for (other, with_zero) in
            [(lag(Some(9), Some(0)), Some(0)), (lag(Some(1), None), None), (lag(None, None), None)]
        {
            assert_eq!(max_behind_ms([&lag(Some(9), Some(0)), &other]), with_zero);
            assert_eq!(max_behind_ms([&lag(Some(1), Some(5)), &other]), Some(5));
        }
    }
}
