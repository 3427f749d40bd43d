//! The thread that copies a mirror's records into the partitions that this broker leads. Its loops run side by side, so
//! a promotion never waits for the source.

mod assign;
mod batches;
mod brokers;
mod checkpoints;
mod continuity;
mod copier;
mod epochs;
mod link;
mod log_start;
mod pace;
mod queues;
mod remote_tail;
mod route;
mod tail;

use std::sync::Arc;
use std::time::Duration;

use milena_config::mirror::{self, Mirror, TOPIC_KEY};
use milena_metadata::{ConfigResource, Image};
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::{MirrorChange, PartitionHalt, TopicChange};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::context::Context;
use crate::status::{Assignment, Duty, Problem, by_topic};
use copier::Copier;
use queues::Queues;

/// The delay before a local failure is retried, and between two scans of the partitions.
const PAUSE: Duration = Duration::from_millis(100);
/// The halts in one change. Each is a metadata record.
const MAX_HALTS: usize = 1000;

/// Runs until it is dropped.
pub(crate) async fn run(context: &Context) {
    loop {
        let mirror = context.mirror();
        let queues = Queues::default();
        let promoting = Notify::new();
        tokio::select! {
            biased;
            () = follow_metadata(context, &mirror, &queues, &promoting) => {}
            () = seal(context, &promoting) => {}
            () = record_halts(context, &queues.halted) => {}
            () = log_start::follow(context, &queues.start_moved) => {}
            () = route::run(context, &queues), if !mirror.is_paused => {}
            () = remote_tail::run(context, &queues), if !mirror.is_paused => {}
            () = brokers::remember(context), if !mirror.is_paused => {}
        }
    }
}

/// Keeps the assignments current. Returns when the sessions that were opened for `started` must end.
async fn follow_metadata(context: &Context, started: &Mirror, queues: &Queues, promoting: &Notify) {
    assign::update(context);
    let mut added = context.status.assigned();
    loop {
        queues.drop_revoked();
        for assignment in added {
            match assignment.duty {
                Duty::Copy if assignment.pending_halt().is_none() => queues.wait(Copier::new(assignment)),
                Duty::Seal => promoting.notify_one(),
                Duty::Copy | Duty::Halt => {}
            }
        }
        sleep(PAUSE).await;
        context.status.changed.notified().await;
        let Mirror { is_paused, has_own_retention, bootstrap_servers, client, .. } = &*context.mirror();
        if *is_paused != started.is_paused
            || *has_own_retention != started.has_own_retention
            || *bootstrap_servers != started.bootstrap_servers
            || *client != started.client
        {
            return;
        }
        added = assign::update(context);
    }
}

/// Appends what a promotion needs. The sync task ends the promotion once all leaders report that as committed.
async fn seal(context: &Context, promoting: &Notify) {
    loop {
        promoting.notified().await;
        let image = Arc::clone(&context.host.metadata.image());
        let floor = image.configs().cluster().map_or(0, mirror::producer_id_floor);
        let is_unsealed = |it: &Arc<Assignment>| it.duty == Duty::Seal && it.progress.lock().seal.is_none();
        for assignment in context.status.assigned().into_iter().filter(is_unsealed) {
            let sealed = assignment.partition.mirror_writer().seal(assignment.epoch, floor, context.host.env.now_ms());
            let mut progress = assignment.progress.lock();
            progress.problem = sealed.as_ref().err().map(|error| Problem::Retried(error.to_string().into()));
            progress.seal = sealed.inspect_err(|_| promoting.notify_one()).ok();
        }
        sleep(PAUSE).await;
    }
}

/// Stores halts in the metadata, so that they also hold for later leaders.
async fn record_halts(context: &Context, halted: &Notify) {
    loop {
        let mut pending = context.status.assigned();
        pending.retain(|assignment| assignment.pending_halt().is_some());
        pending.truncate(MAX_HALTS);
        if pending.is_empty() {
            halted.notified().await;
            continue;
        }
        let image = Arc::clone(&context.host.metadata.image());
        let topics = by_topic(&pending).map(|(topic, assignments)| halts(&image, topic, assignments)).collect();
        let change = MirrorChange { name: context.name.as_str().into(), topics, ..Default::default() };
        if let Err(error) = context.host.change(change).await
            && error.code != ErrorCode::INVALID_UPDATE_VERSION
        {
            tracing::warn!(mirror = context.name, %error, "a halt can't be recorded; it will be retried");
            sleep(PAUSE * 50).await;
        }
        sleep(PAUSE * 5).await;
    }
}

fn halts<'a>(image: &'a Image, topic: &'a str, assignments: &[Arc<Assignment>]) -> TopicChange<'a> {
    let halts = assignments.iter().filter_map(|it| {
        let reason = it.pending_halt()?.to_string().into();
        Some(PartitionHalt { partition: it.partition.index, leader_epoch: it.epoch.0, reason })
    });
    TopicChange {
        name: topic.into(),
        topic_id: assignments[0].partition.topic.id,
        expected: image.configs().value(&ConfigResource::topic(topic), TOPIC_KEY).map(Into::into),
        halts: halts.collect(),
        ..Default::default()
    }
}
