//! Turns committed batches into metadata images. It never sees a batch that may still be truncated, because an image
//! cannot be rolled back.

use std::path::Path;

use milena_metadata::{Delta, Image, Loaded, Loader, Provenance, Update};
use milena_raft::VoterSet;
use milena_records::Batch;
use milena_types::{LeaderEpoch, Offset};

use crate::batches::{BatchRecords, ControlRecord, decode};
use crate::error::QuorumError;
use crate::snapshot::{self, Snapshot, SnapshotId};

/// The state that the committed part of the metadata log describes.
pub(crate) struct MetadataLoader {
    pub(crate) images: Loader,
    pub(crate) kraft_version: i16,
    /// The recorded voters; `None` when only the configuration names them.
    pub(crate) voters: Option<VoterSet>,
    /// The end offset and epoch of the last loaded batch or snapshot.
    pub(crate) position: SnapshotId,
    /// Bytes loaded since the newest snapshot.
    pub(crate) bytes_since_snapshot: u64,
    /// Timestamp of the first batch after the newest snapshot.
    pub(crate) oldest_unsnapshotted: Option<i64>,
}

impl MetadataLoader {
    pub(crate) fn new() -> Self {
        Self {
            images: Loader::new(Image::default()),
            kraft_version: 0,
            voters: None,
            position: snapshot::BOOTSTRAP,
            bytes_since_snapshot: 0,
            oldest_unsnapshotted: None,
        }
    }

    /// Continues after a snapshot, and returns the image that it replaces.
    pub(crate) fn load_snapshot(&mut self, id: SnapshotId, Snapshot { quorum, image }: Snapshot) -> Image {
        self.kraft_version = self.kraft_version.max(quorum.kraft_version);
        self.voters = quorum.voters.or(self.voters.take());
        (self.position, self.bytes_since_snapshot, self.oldest_unsnapshotted) = (id, 0, None);
        std::mem::replace(&mut self.images, Loader::new(image)).image().clone()
    }

    /// Loads the next committed batch of the log in `dir`, and returns the changes to publish.
    pub(crate) fn load(&mut self, dir: &Path, batch: &Batch<'_>) -> Result<Vec<Update>, QuorumError> {
        let (offset, last_offset) = (Offset(batch.base_offset()), Offset(batch.last_offset()));
        let epoch = LeaderEpoch(batch.partition_leader_epoch());
        let contents = decode(batch).map_err(|reason| QuorumError::Batch { path: dir.to_owned(), offset, reason })?;
        let loaded = match contents {
            BatchRecords::Data(records) => {
                let provenance = Provenance {
                    last_contained_offset: Some(last_offset),
                    last_contained_epoch: epoch,
                    last_contained_timestamp: batch.max_timestamp(),
                };
                let loaded = self.images.load(offset, &records, provenance);
                loaded.map_err(|source| QuorumError::Replay { base_offset: offset, last_offset, source })?
            }
            BatchRecords::Control(records) => self.load_control(records).into_iter().collect(),
        };
        self.position = SnapshotId { end_offset: Offset(batch.next_offset()), epoch };
        self.bytes_since_snapshot += batch.size() as u64;
        self.oldest_unsnapshotted.get_or_insert(batch.max_timestamp());
        Ok(loaded.into_iter().map(|loaded| Update { loaded, kraft_version: self.kraft_version }).collect())
    }

    /// Control records never change the image. It is published again if `kraft.version` changes.
    fn load_control(&mut self, records: Vec<ControlRecord>) -> Option<Loaded> {
        let before = self.kraft_version;
        for record in records {
            match record {
                ControlRecord::KRaftVersion(level) => self.kraft_version = level,
                ControlRecord::Voters(voters) => self.voters = Some(voters),
                _ => {}
            }
        }
        (self.kraft_version != before).then(|| Loaded { image: self.images.image().clone(), delta: Delta::default() })
    }
}
