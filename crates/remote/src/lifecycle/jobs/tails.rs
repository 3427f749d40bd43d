//! Gives a leader that has lost its log the records back that only the relay's objects have. They become ordinary remote
//! segments, as in a restore, and the log then continues after those.

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use milena_log::RemoteState;
use milena_protocol::Uuid;
use milena_types::Offset;
use tokio::sync::{Mutex, oneshot};
use tokio::time::sleep;

use crate::layout::is_withheld;
use crate::lifecycle::Lifecycle;
use crate::relay::tail::{self, Export, Exported, Mode, RelayedRecords};
use crate::segment::TopicIdPartition;
use crate::stranded::Cuts;

/// A lost disk empties many logs at once. They wait for each other, because a search reads the index of every object.
const GATHERING_TIME: Duration = Duration::from_millis(500);
/// Limit on the retries of one request. After that, the job fails and is repeated.
const PATIENCE: Duration = Duration::from_secs(10);
const MAX_BUFFER_BYTES: usize = 128 << 20;

/// A partition whose leader has no records.
pub(super) struct Emptied {
    pub id: TopicIdPartition,
    pub cuts: Cuts,
    /// Its earlier records are deleted, and their objects may be gone.
    pub log_start: Offset,
    /// The state after its newest remote segment.
    pub state: Option<RemoteState>,
}

/// Runs one search at a time, for all partitions that wait.
#[derive(Default)]
pub(super) struct Tails {
    waiting: RefCell<Vec<(Emptied, oneshot::Sender<io::Result<()>>)>>,
    turn: Mutex<()>,
}

impl Tails {
    /// Stores a partition's tail as segments, from the objects of the cluster with this incarnation.
    pub(super) async fn store(&self, parts: &Lifecycle, cluster: Uuid, partition: Emptied) -> io::Result<()> {
        let (sender, mut outcome) = oneshot::channel();
        self.waiting.borrow_mut().push((partition, sender));
        let _turn = tokio::select! {
            biased;
            result = &mut outcome => return result.map_err(io::Error::other)?,
            turn = self.turn.lock() => turn,
        };

        sleep(GATHERING_TIME).await;
        let (partitions, senders): (Vec<_>, Vec<_>) = self.waiting.take().into_iter().unzip();
        let results = store_all(parts, cluster, &partitions).await.unwrap_or_else(|error| {
            partitions.iter().map(|_| Err(io::Error::new(error.kind(), error.to_string()))).collect()
        });
        for (sender, result) in senders.into_iter().zip(results) {
            _ = sender.send(result);
        }
        outcome.await.map_err(io::Error::other)?
    }
}

/// Returns the result of each partition.
async fn store_all(parts: &Lifecycle, cluster: Uuid, partitions: &[Emptied]) -> io::Result<Vec<io::Result<()>>> {
    let tails = find(parts, cluster, partitions).await?;

    let positions = Vec::from_iter((0..partitions.len()).filter(|position| !tails[*position].offsets().is_empty()));
    let wanted = positions.iter().map(|position| (&partitions[*position].id, &tails[*position])).collect();
    // The relay's buffers follow a memory limit, and a smaller one here only takes more passes.
    let relay_bytes = 2 * parts.config.load().milena_relay_buffer_bytes().unsigned_abs() as usize;
    let mode = Mode::Store { buffer_bytes: relay_bytes.min(MAX_BUFFER_BYTES) };
    let mut export = Export::new(parts.storage.env(), &parts.store, wanted, mode, PATIENCE);
    let mut results = Vec::from_iter(partitions.iter().map(|_| Ok(())));
    while let Some((ended, exported)) = export.next_ended().await {
        let position = positions[ended];
        results[position] = exported.and_then(|Exported { state, fault }| {
            fault.map_or(Ok(()), go_without)?;
            let from = tails[position].offsets().start.0;
            let to = state.map_or(from, |state| state.next_offset().0);
            tracing::warn!(partition = %partitions[position].id, from, to, "records of a lost log are taken from the relay's objects");
            Ok(())
        });
    }
    Ok(results)
}

async fn find(parts: &Lifecycle, cluster: Uuid, partitions: &[Emptied]) -> io::Result<Vec<RelayedRecords>> {
    let tail = |it: &Emptied| RelayedRecords::after(it.log_start, it.state.clone()).without(&it.cuts);
    let mut tails = Vec::from_iter(partitions.iter().map(tail));

    let objects = tail::list(&parts.store, cluster, PATIENCE).await?;
    let wanted = partitions.iter().map(|it| (it.id.topic_id, it.id.partition)).zip(&mut tails).collect();
    for fault in tail::find(&parts.store, objects, wanted, PATIENCE, || {}).await? {
        go_without(fault)?;
    }
    Ok(tails)
}

/// Fails for an object that the operator may still get, because new records would take its offsets.
fn go_without(fault: io::Error) -> io::Result<()> {
    if is_withheld(&fault) {
        return Err(fault);
    }
    tracing::warn!(error = %fault, "a lost log goes without an object of the relay");
    Ok(())
}
