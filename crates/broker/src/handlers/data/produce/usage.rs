//! Counts a finished Produce request in the [list of clients](milena_api::clients).

use milena_api::Session;
use milena_api::clients::{Activity, Use};
use milena_protocol::{ErrorCode, Uuid};

use super::plan::{Plan, Request, TopicName};

#[inline]
pub(super) fn record(request: &Request, plan: &Plan, session: &Session) {
    let Some(mut recorder) = session.recorder() else { return };
    let activity = match request.acks {
        0 => Activity::WritesAcks0,
        1 => Activity::WritesAcks1,
        _ => Activity::WritesAcksAll,
    };

    for topic in plan.topics(request) {
        let id = match &topic.name {
            TopicName::Known(topic) => topic.id,
            TopicName::Unknown(_) => Uuid::ZERO,
        };
        let Some(usage) = recorder.row(Use { topic: id, activity }, request.version) else { continue };
        for part in plan.parts[topic.parts.clone()].iter().filter(|part| !part.replaced) {
            usage.batch_kind = part.kind.or(usage.batch_kind);
            if part.error == ErrorCode::NONE {
                usage.bytes += part.batch.len() as u64;
                usage.records += u64::from(part.records);
                usage.batches += 1;
            } else {
                usage.fail(part.error);
            }
        }
    }
}
