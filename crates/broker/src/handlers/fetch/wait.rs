//! A delayed Fetch. It waits for a disk read of records that are not in memory, or until it has `min_bytes` or times
//! out.

use std::sync::Arc;

use milena_net::{Outgoing, Reply};
use tokio::time::Instant;

use super::context::Fetch;
use super::read::{Reach, read};
use super::reply;
use crate::purgatory::Waiting;
use crate::request::RequestError;
use crate::services::Services;

/// Responds when enough data has arrived, or after `max_wait` at the latest.
pub(super) async fn answer_later(mut fetch: Fetch, services: Arc<Services>) -> Result<Reply, RequestError> {
    let deadline = Instant::now() + fetch.max_wait;
    let mut waiting = {
        let mut partitions = fetch.partitions.lock();
        Waiting::join(partitions.slots().iter().filter_map(|slot| slot.place.as_ref().ok()).cloned())
    };
    let mut is_late = false;
    loop {
        let mut read = read(&fetch, Reach::Memory);
        let wants_disk = read.wants_disk;
        if !wants_disk && (is_late || read.answers(&fetch)) {
            return Ok(Reply::write(move |out| {
                let answered = reply::answer(&fetch, &mut read, &services.fetch_sessions, out);
                fetch.recycle();
                answered.map_err(|refusal| refusal.to_string())
            }));
        }
        // Free the read's memory for other fetches during the wait.
        drop(read);
        if wants_disk {
            let its_services = Arc::clone(&services);
            let asked = services.readers.ask(move || (answer_from_disk(&fetch, &its_services, is_late), fetch));
            let answered;
            (answered, fetch) = asked.await.ok_or(RequestError::GivenUp)?;
            if let Some(answer) = answered? {
                fetch.recycle();
                return Ok(Reply::frame(answer));
            }
        }
        is_late = !waiting.changed_before(deadline).await;
    }
}

/// Blocks, so it must not run on a reactor. Returns `None` if there is not enough data, unless `is_late` is set.
pub(super) fn answer_from_disk(
    fetch: &Fetch,
    services: &Services,
    is_late: bool,
) -> Result<Option<Outgoing>, RequestError> {
    let mut read = read(fetch, Reach::Disk);
    if !is_late && !read.answers(fetch) {
        return Ok(None);
    }
    let mut out = Outgoing::new();
    reply::answer(fetch, &mut read, &services.fetch_sessions, &mut out)?;
    Ok(Some(out))
}
