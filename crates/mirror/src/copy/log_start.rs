//! Lets the log start offsets follow the source's, once the mirror is complete as of the deletion. A job such as Kafka
//! Streams deletes the input that it has processed, and a failover needs that input until the output is here.

use std::sync::Arc;
use std::time::Duration;

use milena_peers::topic_client::{Route, TopicClient};
use milena_protocol::messages::describe_log_dirs_request::{DescribeLogDirsRequest, MirrorQuery};
use milena_types::Offset;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::context::Context;
use crate::status::Assignment;

const INTERVAL: Duration = Duration::from_millis(500);
/// Erased records must also go from a mirror that something holds back.
const MAX_DELAY: Duration = Duration::from_secs(600);

/// Runs until it is dropped.
pub(super) async fn follow(context: &Context, moved: &Notify) {
    let client = TopicClient::new(&context.host.env, &context.host.metadata, "mirror-copy", Route::Listener);
    loop {
        moved.notified().await;
        let with_start = |assignment: Arc<Assignment>| Some((assignment.pending_start()?, assignment));
        let starts: Vec<(Offset, _)> = context.status.assigned().into_iter().filter_map(with_start).collect();
        let mut delay = Delay::default();
        while !starts.is_empty() {
            let has_source = context.status.source_problem().is_none();
            if delay.is_over(completeness(context, &client).await, has_source) {
                break;
            }
            sleep(INTERVAL).await;
        }
        // A halted partition keeps what it has.
        let follows = |it: &Assignment| !it.is_revoked() && it.pending_halt().is_none();
        for (start, assignment) in starts.into_iter().filter(|(_, assignment)| follows(assignment)) {
            if assignment.follows_start() {
                assignment.partition.mirror().follow_source_start(start, assignment.epoch);
            } else {
                assignment.partition.mirror().release_below(start, assignment.epoch);
            }
        }
    }
}

/// Both times are from the clock of the broker that runs the sync task.
#[derive(Clone, Copy)]
struct Completeness {
    now_ms: i64,
    as_of_ms: Option<i64>,
}

async fn completeness(Context { host, name, status, .. }: &Context, client: &TopicClient) -> Option<Completeness> {
    let broker = host.sync_broker()?;
    if broker == host.metadata.node.id {
        let as_of_ms = status.sync.lock().as_ref()?.complete_as_of_ms;
        return Some(Completeness { now_ms: host.env.now_ms(), as_of_ms });
    }

    let query = MirrorQuery { name: name.as_str().into(), ..Default::default() };
    let request = DescribeLogDirsRequest { mirrors: Some(query), ..Default::default() };
    let response = client.call(broker, &request, i16::MAX).await.ok()?;
    let report = response.decode().ok()?.mirrors?;
    let as_of_ms = report.mirrors.first()?.sync.as_ref()?.complete_as_of_ms;
    Some(Completeness { now_ms: report.now_ms, as_of_ms: (as_of_ms >= 0).then_some(as_of_ms) })
}

#[derive(Default)]
struct Delay {
    began_ms: Option<i64>,
    /// Time without the source does not count, because a failover may follow.
    waited: Duration,
}

impl Delay {
    /// Call it once per interval.
    fn is_over(&mut self, completeness: Option<Completeness>, has_source: bool) -> bool {
        if has_source {
            self.waited += INTERVAL;
        }
        self.waited > MAX_DELAY
            || completeness.is_some_and(|it| it.as_of_ms > Some(*self.began_ms.get_or_insert(it.now_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reading_that_began_after_the_deletion_ends_the_delay() {
        let mut delay = Delay::default();
        assert!(!delay.is_over(None, true));
        for (now_ms, as_of_ms, is_over) in
            [(100, Some(99), false), (200, None, false), (300, Some(100), false), (400, Some(101), true)]
        {
            assert_eq!(delay.is_over(Some(Completeness { now_ms, as_of_ms }), true), is_over, "{now_ms}");
        }
    }

    #[test]
    fn the_delay_runs_out_only_while_the_source_responds() {
        let mut delay = Delay::default();
        assert!(!(0..5000).any(|_| delay.is_over(None, false)));
        assert_eq!((0..5000).position(|_| delay.is_over(None, true)), Some(1200));
    }
}
