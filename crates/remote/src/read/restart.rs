//! The leader epochs and the producers with which a follower restarts its log.

use std::sync::Arc;

use milena_replica::fetcher::{RemoteStateFuture, RemoteTier};
use milena_replica::partition::Partition;
use milena_types::{LeaderEpoch, Offset};
use tokio::time::timeout;

use super::{JOB_TIMEOUT, ReadError, Reader, spans, state_after};
use crate::catalog::Segments;
use crate::metrics::Meter;
use crate::rebuild::rewind;
use crate::segment::RemoteSegment;

impl RemoteTier for Reader {
    fn state_after(&self, partition: &Partition, epoch: LeaderEpoch, offset: Offset) -> RemoteStateFuture {
        self.state(partition, epoch, offset, Offset::MAX)
    }

    fn state_within(&self, partition: &Partition, epoch: LeaderEpoch, offset: Offset) -> RemoteStateFuture {
        self.state(partition, epoch, offset, offset + 1)
    }
}

impl Reader {
    /// The state after the segment that has `offset`, or at `limit` if that is earlier.
    fn state(&self, partition: &Partition, epoch: LeaderEpoch, offset: Offset, limit: Offset) -> RemoteStateFuture {
        let id = spans::id_of(partition);
        let segments = self.catalog.segments(&id);
        let cache = Arc::clone(&self.cache);
        let state = self.call(Box::pin(async move {
            let segments = segments.map_err(|_| ReadError::NotReady)?;
            let segment = shortest(&segments, epoch, offset).ok_or(ReadError::NoSegment(offset))?;
            let state = timeout(JOB_TIMEOUT, state_after(&cache, segment)).await??;
            let all = Vec::from_iter(segments.iter().map(Arc::as_ref));
            Ok(rewind(&cache.store, &all, state, limit).await?)
        }));
        let metrics = Arc::clone(&self.metrics);
        metrics.count(&id.topic, Meter::AuxStateRequests, 1);
        Box::pin(async move { Ok(state.await.inspect_err(|_| metrics.count(&id.topic, Meter::AuxStateErrors, 1))?) })
    }
}

/// The rest of a longer copy may be of another lineage.
fn shortest(segments: &Segments, epoch: LeaderEpoch, offset: Offset) -> Option<&Arc<RemoteSegment>> {
    segments.containing(epoch, offset).min_by_key(|segment| segment.last_offset)
}
