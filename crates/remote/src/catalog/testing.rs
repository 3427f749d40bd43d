//! A catalog without a broker.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{OnceLock, Weak};

use milena_protocol::Uuid;
use milena_types::{LeaderEpoch, Offset};

use super::*;

const END: EndOffset =
    EndOffset { topic_id: Uuid::from_bytes([9; 16]), leader_epoch: LeaderEpoch(0), offset: Offset::ZERO };

/// Applies each write at once.
#[derive(Default)]
struct MemoryLog {
    catalog: OnceLock<Weak<Shared>>,
    is_down: AtomicBool,
}

impl MetadataLog for MemoryLog {
    fn append<'a>(&'a self, index: i32, values: &'a [Vec<u8>]) -> BoxFuture<'a, Result<(), ErrorCode>> {
        Box::pin(async move {
            self.end_offset(index).await?;
            let catalog = Catalog(self.catalog.get().unwrap().upgrade().unwrap());
            catalog.change(|state| values.iter().for_each(|value| state.apply(index, value).unwrap()));
            Ok(())
        })
    }

    fn end_offset(&self, _: i32) -> BoxFuture<'_, Result<EndOffset, ErrorCode>> {
        Box::pin(async { if self.is_down.load(Relaxed) { Err(ErrorCode::LEADER_NOT_AVAILABLE) } else { Ok(END) } })
    }

    fn error(&self) -> Option<String> {
        None
    }
}

impl Catalog {
    /// A ready catalog that does not retry.
    pub(crate) fn in_memory() -> Self {
        let log = Arc::new(MemoryLog::default());
        let catalog = Self::new(log.clone(), Duration::ZERO);
        log.catalog.get_or_init(|| Arc::downgrade(&catalog.0));
        catalog.set_topic(END.topic_id, 1);
        catalog.set_ready(true);
        catalog
    }

    /// Lets writes and catch-ups succeed or fail.
    pub(crate) fn set_available(&self, is_available: bool) {
        let log: &dyn Any = &*self.0.log;
        log.downcast_ref::<MemoryLog>().unwrap().is_down.store(!is_available, Relaxed);
    }

    pub(crate) fn set_ready(&self, is_ready: bool) {
        self.replay(0, END.leader_epoch, &[], None).unwrap();
        self.change(|state| state.shards[0].position.is_ready = is_ready);
    }

    /// Empties the metadata topic.
    pub(crate) fn lose_records(&self) {
        self.restart_at(0, Offset::ZERO);
        self.set_ready(true);
    }

    /// Adds a segment in any state.
    pub(crate) fn insert(&self, segment: RemoteSegment) {
        self.change(|state| state.shards[0].add(segment));
    }
}
