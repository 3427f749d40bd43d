//! The bootstrap records of a new cluster.

use std::path::Path;

use milena_io::Disk;
use milena_metadata::{ConfigResourceType, Image, METADATA_VERSION, MetadataVersion, VersionedRecord};
use milena_protocol::MetadataRecord;
use milena_protocol::messages::{BeginTransactionRecord, ConfigRecord, EndTransactionRecord, FeatureLevelRecord};
use milena_raft::VoterSet;
use milena_types::Offset;

use crate::batches::encode_value;
use crate::error::QuorumError;
use crate::files::{METADATA_DIR, create_dir};
use crate::snapshot::{self, QuorumRecords};

/// Creates the metadata log's directory in `metadata_dir`, with the snapshot `0-0` that holds the bootstrap records.
///
/// # Errors
/// [`QuorumError`] when a record cannot be encoded or the snapshot cannot be written.
pub fn write_bootstrap_snapshot<'r>(
    disk: &dyn Disk,
    metadata_dir: &Path,
    kraft_version: i16,
    voters: Option<VoterSet>,
    records: impl Iterator<Item = VersionedRecord<'r>>,
    now_ms: i64,
) -> Result<(), QuorumError> {
    let dir = metadata_dir.join(METADATA_DIR);
    create_dir(disk, &dir)?;
    let quorum = QuorumRecords { last_contained_log_timestamp: now_ms, kraft_version, voters };
    snapshot::write(disk, &dir, snapshot::BOOTSTRAP, &quorum, records.map(|record| encode_value(&record)), now_ms)
}

fn decode(encoded: &[Vec<u8>]) -> Vec<VersionedRecord<'_>> {
    let decoded = encoded.iter().map(|value| MetadataRecord::decode_framed(value).expect("this process encoded it"));
    decoded.map(|(record, version)| VersionedRecord::new(record, version)).collect()
}

/// The image of the `encoded` records of a bootstrap snapshot, if they are valid.
pub(crate) fn image(encoded: &[Vec<u8>]) -> Option<Image> {
    Image::default().apply(decode(encoded).iter().map(|r| &r.record)).ok().map(|(image, _)| image)
}

/// The first records of a new cluster's log, given the `encoded` records of its bootstrap snapshot.
pub(crate) fn first_records(
    encoded: &[Vec<u8>],
    min_insync_replicas: i32,
) -> Result<Vec<VersionedRecord<'_>>, QuorumError> {
    let mut records = decode(encoded);
    if records.is_empty() {
        let feature_level = MetadataVersion::LATEST_PRODUCTION.level();
        let record = FeatureLevelRecord { name: METADATA_VERSION.into(), feature_level };
        records.push(VersionedRecord::new(MetadataRecord::FeatureLevel(record), 0));
    }
    let image = Image::default().apply(records.iter().map(|r| &r.record));
    let (image, _) =
        image.map_err(|source| QuorumError::Replay { base_offset: Offset::ZERO, last_offset: Offset::ZERO, source })?;
    if image.features().elr_enabled() {
        let config = ConfigRecord {
            resource_type: ConfigResourceType::BROKER.0,
            resource_name: "".into(),
            name: "min.insync.replicas".into(),
            value: Some(min_insync_replicas.to_string().into()),
        };
        records.push(VersionedRecord::new(MetadataRecord::Config(config), 0));
    }
    if image.features().metadata_version().supports_transactions() {
        let begin = BeginTransactionRecord { name: Some("Bootstrap records".into()) };
        records.insert(0, VersionedRecord::new(MetadataRecord::BeginTransaction(begin), 0));
        records.push(VersionedRecord::new(MetadataRecord::EndTransaction(EndTransactionRecord {}), 0));
    }
    Ok(records)
}
