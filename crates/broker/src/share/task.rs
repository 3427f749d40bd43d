//! A share partition's background work, on the `coordinator` thread.

use std::sync::Arc;

use milena_config::group_key::SHARE_AUTO_OFFSET_RESET;
use milena_config::validator::offset_reset_duration_ms;
use milena_coordinator::share::{ShareError, SharePartition, ShareState, StateOperation};
use milena_protocol::ErrorCode;
use milena_replica::millis::millis;
use milena_replica::partition::decompressor;
use milena_types::Offset;

use super::{HostedShare, dead_letters};
use crate::coordinators::Persister;

/// The longest sleep. Without requests, the end of the leadership is noticed after this time.
pub(super) const MAX_SLEEP_MS: i64 = 10_000;
const RESET_CHECK_INTERVAL_MS: i64 = 10_000;
const LOAD_BACKOFF_MS: i64 = 100;

/// Runs until the share partition is closed. `evict` removes it from its group if it is closed or unused.
pub(super) async fn run(share: &Arc<HostedShare>, evict: &dyn Fn()) {
    // The rare steps are boxed, so that the task stays small.
    let serve = async {
        loop {
            match Box::pin(load(share)).await {
                Ok(engine) => break share.activate(engine),
                Err(error) if !Persister::is_retriable(error.code) => return share.fail(&error),
                Err(error) => {
                    let (group, partition) = (&share.key.group, &share.partition);
                    tracing::warn!(?group, %partition, %error, "a share partition can't be loaded; it will be retried");
                    tokio::time::sleep(millis(LOAD_BACKOFF_MS)).await;
                }
            }
        }
        tokio::join!(biased; dead_letters::serve(share), watch_for_reset(share));
    };
    let maintain = async {
        while let Some(sleep_ms) = expire_and_flush(share) {
            evict();
            _ = tokio::time::timeout(millis(sleep_ms), share.work_due.notified()).await;
        }
    };
    tokio::select! {
        biased;
        () = maintain => {}
        () = serve => {}
    }
    evict();
}

/// Returns how long to sleep, in ms; `None` once the share partition is closed.
fn expire_and_flush(share: &Arc<HostedShare>) -> Option<i64> {
    let (now_ms, config) = (share.context.ticks_ms(), share.context.group_config(&share.key.group));
    let mut state = share.lock();
    let before = state.engine.as_ref().ok()?.as_ref().and_then(SharePartition::next_offset);
    share.configure(&mut state, &config);

    let mut next_ms = i64::MAX;
    if let Ok(Some(engine)) = &mut state.engine {
        // A fetch notices deleted records only when they are due, and they could fill the window until then.
        if engine.has_waits() {
            engine.skip_to(share.context.earliest_offset(&share.partition));
        }
        next_ms = engine.expire_locks(now_ms).unwrap_or(i64::MAX);
        engine.end_waits(now_ms);
        next_ms = next_ms.min(engine.next_due_ms());

        // The end of a wait has no write that would wake the fetches.
        if engine.next_offset() != before {
            share.group_changed.notify_waiters();
        }
    }
    share.count_waiting(&mut state);

    let sleep_ms = MAX_SLEEP_MS.min(next_ms - now_ms);
    state.wake_at_ms = now_ms + sleep_ms;
    share.flush(state);
    Some(sleep_ms)
}

/// Closes the share partition once its offsets have been reset or deleted. That needs an empty group, but a session can
/// outlive its membership and keep the old state in memory. If the coordinator is unavailable, delivery continues.
async fn watch_for_reset(share: &HostedShare) {
    loop {
        _ = tokio::time::timeout(millis(RESET_CHECK_INTERVAL_MS), share.check_due.notified()).await;
        let (checks, progress) = {
            let state = share.lock();
            let Ok(Some(engine)) = &state.engine else { return };
            (state.pending_checks, engine.progress())
        };
        if let Ok(summary) = share.context.coordinators.persister().summary(share.key.clone()).get().await {
            let is_reset = share.lock().engine.iter().flatten().any(|engine| engine.is_superseded(&summary, progress));
            if is_reset {
                return share.fail(&ErrorCode::FENCED_STATE_EPOCH.into());
            }
        }
        if checks > 0 {
            share.lock().pending_checks -= checks;
            share.group_changed.notify_waiters();
        }
    }
}

async fn load(share: &HostedShare) -> Result<SharePartition, ShareError> {
    let call = |operation| share.context.coordinators.persister().call(share.key.clone(), operation).get();
    let leader_epoch = share.leader_epoch.0;
    let mut state = ShareState { leader_epoch, ..call(StateOperation::Read { leader_epoch }).await? };
    if state.start_offset < 0 {
        (state.start_offset, state.delivery_complete_count) = (initial_offset(share).await?.0, 0);
        // Otherwise the next load would choose a later offset, and skip the records in between.
        call(StateOperation::Write(state.clone())).await?;
    }
    Ok(SharePartition::new(state, share.context.group_config(&share.key.group).rules))
}

/// Applies `share.auto.offset.reset`.
async fn initial_offset(share: &HostedShare) -> Result<Offset, ShareError> {
    let HostedShare { ref key, ref partition, ref context, latest, .. } = *share;
    let strategy = context.group_values(&key.group).get(SHARE_AUTO_OFFSET_RESET);
    let Some(age_ms) = offset_reset_duration_ms(&strategy) else {
        return Ok(if strategy == "earliest" { context.earliest_offset(partition) } else { latest });
    };
    let timestamp = context.env.now_ms().saturating_sub(age_ms).max(0);
    let local = Arc::clone(partition);
    let found = context.readers.call(move || {
        let mut decompressor = decompressor(&local);
        let search = |view: &milena_log::LogView| view.offset_for_timestamp(timestamp, &mut decompressor);
        let found = local.read_view(|log| log.view_since(Some(timestamp)), search);
        found.inspect_err(|error| local.note_error(error))
    });
    let found = found.await.ok_or(ErrorCode::BROKER_NOT_AVAILABLE)?;
    let mut found = found.map_err(|error| ShareError::new(ErrorCode::KAFKA_STORAGE_ERROR, error.to_string()))?;
    if let Some(reader) = context.remote.as_ref().filter(|_| partition.has_remote_records()) {
        let search = reader.find_timestamp(partition, Some(timestamp), found, None).await;
        found = search.map_err(|error| ShareError::new(error.code(), error.to_string()))?;
    }
    Ok(found.map_or(latest, |found| found.offset.min(latest)))
}
