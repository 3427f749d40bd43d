//! Makes a `promoting` topic writable once all its leaders have ended the copied transactions. It never uses the source.

use std::time::Duration;

use milena_config::mirror::State;
use tokio::time::{Instant, sleep};

use super::local::Target;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A partition without a leader can keep its topic waiting for long.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(target: &Target<'_>) {
    let metadata = &target.context.host.metadata;
    let mut since = Instant::now();
    let mut is_failing = false;
    loop {
        let configs = metadata.image().configs().clone();
        let view = target.view();
        let logs = target.logs(&view, |state| state == State::Promoting).await;
        if logs.is_empty() {
            drop(view);
            metadata.wait_until(|image| *image.configs() != configs).await;
            since = Instant::now();
        } else {
            let sealed = logs.iter().filter(|(_, logs)| logs.iter().all(|log| log.is_some_and(|log| log.is_sealed)));
            let failed = target.change(sealed.map(|(name, _)| view[name].change_to(State::Promoted)).collect()).await;
            if let Some((topic, error)) = failed.first().filter(|_| !is_failing) {
                tracing::warn!(topic, %error, "the controller does not end a promotion; this will be retried");
            }
            is_failing = !failed.is_empty();
        }
        sleep((since.elapsed() / 8).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
    }
}
