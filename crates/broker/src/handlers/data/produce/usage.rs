//! Counts finished Produce requests in the [list of clients](milena_api::clients).

use std::sync::Arc;

use milena_api::Session;
use milena_api::clients::{Activity, Usage, Use};
use milena_protocol::{ErrorCode, Uuid};

use super::plan::{Plan, ProducePart, Request, Topic, TopicName};

/// `requests` follow each other in the plan. Pipelined ones usually share their row, which is then looked up once.
#[inline(always)]
pub(super) fn record(requests: &[Request], plan: &Plan, session: &Session) {
    let Some(mut recorder) = session.recorder() else { return };

    for run in requests.chunk_by(|one, next| share_their_row(one, next, plan)) {
        let [first, others @ ..] = run else { continue };
        let activity = match first.acks {
            0 => Activity::WritesAcks0,
            1 => Activity::WritesAcks1,
            _ => Activity::WritesAcksAll,
        };

        for topic in plan.topics(first) {
            let id = match &topic.name {
                TopicName::Known(topic) => topic.id,
                TopicName::Unknown(_) => Uuid::ZERO,
            };
            let Some(usage) = recorder.row(Use { topic: id, activity }, first.version) else { continue };
            let end = others.last().map_or(topic.parts.end, |last| last.parts.end);
            add(usage, &plan.parts[topic.parts.start..end]);
        }
    }
}

/// Whether both write to one and the same topic, in the same way.
#[inline]
fn share_their_row(one: &Request, next: &Request, plan: &Plan) -> bool {
    let [Topic { name: TopicName::Known(topic), .. }, Topic { name: TopicName::Known(same), .. }] =
        &plan.topics[one.topics.start..next.topics.end]
    else {
        return false;
    };
    one.topics.end == one.topics.start + 1
        && Arc::ptr_eq(topic, same)
        && (one.acks, one.version) == (next.acks, next.version)
}

#[inline]
fn add(usage: &mut Usage, parts: &[ProducePart]) {
    for part in parts.iter().filter(|part| !part.replaced) {
        if part.error == ErrorCode::NONE {
            usage.bytes += (part.batch.end - part.batch.start) as u64;
            usage.records += u64::from(part.records);
            usage.batches += 1;
        } else {
            usage.fail(part.error);
        }
    }
    if let Some(kind) = parts.iter().rev().find_map(|part| part.kind) {
        usage.batch_kind = Some(kind);
    }
}
