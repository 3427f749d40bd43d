//! Encoding and decoding of the data and control batches in the metadata log and its snapshots.

use milena_metadata::VersionedRecord;
use milena_protocol::messages::{
    KRaftVersionRecord, LeaderChangeMessage, SnapshotFooterRecord, SnapshotHeaderRecord, VotersRecord,
    leader_change_message, voters_record,
};
use milena_protocol::{EncodeError, Message, MetadataRecord, Reader, Uuid, Writer};
use milena_raft::{OffsetAndEpoch, ReplicaKey, Voter, VoterEndpoint, VoterSet};
use milena_records::{Batch, BatchBuilder, BuildError, ControlType};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::error::QuorumError;

/// Maximum number of records in a batch.
pub(crate) const MAX_BATCH_RECORDS: usize = 10_000;
/// Maximum total size of a batch's records, bytes.
pub(crate) const MAX_BATCH_BYTES: usize = 8 << 20;

/// A control record of the metadata log or of a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ControlRecord {
    LeaderChange { leader_id: BrokerId, voters: Vec<BrokerId>, granting_voters: Vec<BrokerId> },
    SnapshotHeader { last_contained_log_timestamp: i64 },
    SnapshotFooter,
    KRaftVersion(i16),
    Voters(VoterSet),
}

/// The decoded records of a batch.
#[derive(Debug, PartialEq)]
pub(crate) enum BatchRecords<'a> {
    Control(Vec<ControlRecord>),
    Data(Vec<MetadataRecord<'a>>),
}

/// The base offset, leader epoch and timestamp of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchPosition {
    pub(crate) base_offset: Offset,
    pub(crate) epoch: LeaderEpoch,
    /// Timestamp of the batch and all its records, milliseconds since 1970.
    pub(crate) timestamp: i64,
}

impl BatchPosition {
    fn builder(self) -> BatchBuilder {
        BatchBuilder::new().base_offset(self.base_offset.0).leader_epoch(self.epoch.0)
    }
}

/// Encodes a metadata record as a record value.
pub(crate) fn encode_value(record: &VersionedRecord<'_>) -> Result<Vec<u8>, QuorumError> {
    let mut w = Writer::new();
    record.record.encode_framed(&mut w, record.version).map_err(|e| QuorumError::Encode {
        record: record.record.name(),
        version: record.version,
        reason: e.to_string(),
    })?;
    Ok(w.into_bytes())
}

/// A batch of encoded records.
pub(crate) fn data_batch(at: BatchPosition, values: &[Vec<u8>]) -> Result<Vec<u8>, QuorumError> {
    let bytes: usize = values.iter().map(Vec::len).sum();
    if values.len() > MAX_BATCH_RECORDS || bytes > MAX_BATCH_BYTES {
        return Err(QuorumError::TooLarge { records: values.len(), bytes });
    }
    let mut builder = at.builder();
    for value in values {
        builder.push(at.timestamp, None, Some(value), &[]);
    }
    built(builder.build(), values.len(), bytes)
}

/// A batch of control records.
pub(crate) fn control_batch(at: BatchPosition, records: &[ControlRecord]) -> Result<Vec<u8>, QuorumError> {
    let mut builder = at.builder().control(true);
    for record in records {
        let (kind, value) = record.encode().map_err(|e| QuorumError::Encode {
            record: "control record",
            version: 0,
            reason: e.to_string(),
        })?;
        builder.push_control(at.timestamp, kind, &value);
    }
    built(builder.build(), records.len(), 0)
}

fn built(batch: Result<Vec<u8>, BuildError>, records: usize, bytes: usize) -> Result<Vec<u8>, QuorumError> {
    batch.map_err(|_| QuorumError::TooLarge { records, bytes })
}

impl ControlRecord {
    fn encode(&self) -> Result<(ControlType, Vec<u8>), EncodeError> {
        let mut w = Writer::new();
        let kind = match self {
            Self::LeaderChange { leader_id, voters, granting_voters } => {
                let voter = |id: &BrokerId| leader_change_message::Voter { voter_id: id.0, ..Default::default() };
                let message = LeaderChangeMessage {
                    leader_id: leader_id.0,
                    voters: voters.iter().map(voter).collect(),
                    granting_voters: granting_voters.iter().map(voter).collect(),
                    ..Default::default()
                };
                message.encode(&mut w, 0)?;
                ControlType::LeaderChange
            }
            Self::SnapshotHeader { last_contained_log_timestamp } => {
                let last_contained_log_timestamp = *last_contained_log_timestamp;
                SnapshotHeaderRecord { last_contained_log_timestamp, ..Default::default() }.encode(&mut w, 0)?;
                ControlType::SnapshotHeader
            }
            Self::SnapshotFooter => {
                SnapshotFooterRecord::default().encode(&mut w, 0)?;
                ControlType::SnapshotFooter
            }
            Self::KRaftVersion(level) => {
                KRaftVersionRecord { kraft_version: *level, ..Default::default() }.encode(&mut w, 0)?;
                ControlType::KRaftVersion
            }
            Self::Voters(voters) => {
                VotersRecord { voters: voters.iter().map(voter_to_wire).collect(), ..Default::default() }
                    .encode(&mut w, 0)?;
                ControlType::KRaftVoters
            }
        };
        Ok((kind, w.into_bytes()))
    }

    fn decode(kind: ControlType, value: &[u8]) -> Result<Option<Self>, String> {
        let mut r = Reader::new(value);
        let text = |e: milena_protocol::DecodeError| e.to_string();
        Ok(Some(match kind {
            ControlType::Abort | ControlType::Commit => return Ok(None),
            ControlType::LeaderChange => {
                let message = LeaderChangeMessage::decode(&mut r, 0).map_err(text)?;
                let ids =
                    |voters: &[leader_change_message::Voter]| voters.iter().map(|v| BrokerId(v.voter_id)).collect();
                Self::LeaderChange {
                    leader_id: BrokerId(message.leader_id),
                    voters: ids(&message.voters),
                    granting_voters: ids(&message.granting_voters),
                }
            }
            ControlType::SnapshotHeader => {
                let header = SnapshotHeaderRecord::decode(&mut r, 0).map_err(text)?;
                Self::SnapshotHeader { last_contained_log_timestamp: header.last_contained_log_timestamp }
            }
            ControlType::SnapshotFooter => {
                SnapshotFooterRecord::decode(&mut r, 0).map_err(text)?;
                Self::SnapshotFooter
            }
            ControlType::KRaftVersion => {
                Self::KRaftVersion(KRaftVersionRecord::decode(&mut r, 0).map_err(text)?.kraft_version)
            }
            ControlType::KRaftVoters => {
                let record = VotersRecord::decode(&mut r, 0).map_err(text)?;
                Self::Voters(VoterSet::new(record.voters.iter().map(voter_from_wire)))
            }
        }))
    }
}

fn voter_to_wire(voter: &Voter) -> voters_record::Voter<'_> {
    let endpoints = voter.endpoints.iter().map(|e| voters_record::Endpoint {
        name: e.name.as_str().into(),
        host: e.host.as_str().into(),
        port: e.port,
    });
    voters_record::Voter {
        voter_id: voter.key.id.0,
        voter_directory_id: voter.key.directory_id,
        endpoints: endpoints.collect(),
        kraft_version_feature: voters_record::KRaftVersionFeature {
            min_supported_version: voter.kraft_versions.0,
            max_supported_version: voter.kraft_versions.1,
        },
    }
}

fn voter_from_wire(voter: &voters_record::Voter<'_>) -> Voter {
    let endpoint = |e: &voters_record::Endpoint<'_>| VoterEndpoint {
        name: e.name.to_string(),
        host: e.host.to_string(),
        port: e.port,
    };
    let range = &voter.kraft_version_feature;
    Voter {
        key: ReplicaKey { id: BrokerId(voter.voter_id), directory_id: voter.voter_directory_id },
        endpoints: voter.endpoints.iter().map(endpoint).collect(),
        kraft_versions: (range.min_supported_version, range.max_supported_version),
    }
}

/// Decodes the records of a batch. Unknown control record types are skipped, as in Kafka. Unknown metadata records are
/// an error.
pub(crate) fn decode<'a>(batch: &Batch<'a>) -> Result<BatchRecords<'a>, String> {
    let records = batch.plain_records().map_err(|e| e.to_string())?;
    if batch.is_control() {
        let mut control = Vec::new();
        for record in records {
            let record = record.map_err(|e| e.to_string())?;
            let key = record.key.ok_or("a control record without a key")?;
            let Some(kind) = ControlType::from_key(key) else { continue };
            control.extend(ControlRecord::decode(kind, record.value.unwrap_or_default())?);
        }
        return Ok(BatchRecords::Control(control));
    }
    let mut data = Vec::new();
    for record in records {
        let value = record.map_err(|e| e.to_string())?.value.ok_or("a record without a value")?;
        data.push(MetadataRecord::decode_framed(value).map_err(|e| e.to_string())?.0);
    }
    Ok(BatchRecords::Data(data))
}

/// The KRaftVersion and Voters records of a batch, each with the batch's end offset. A batch that cannot be decoded has
/// none, and fails when it is loaded.
pub(crate) fn quorum_records(batch: &Batch<'_>) -> Vec<(Offset, ControlRecord)> {
    let Some(Ok(BatchRecords::Control(records))) = batch.is_control().then(|| decode(batch)) else { return Vec::new() };
    let is_wanted = |record: &_| matches!(record, ControlRecord::KRaftVersion(_) | ControlRecord::Voters(_));
    records.into_iter().filter(is_wanted).map(|record| (Offset(batch.next_offset()), record)).collect()
}

/// The end of a log whose last batch this is.
pub(crate) fn end_of(batch: &Batch<'_>) -> OffsetAndEpoch {
    OffsetAndEpoch { end_offset: Offset(batch.next_offset()), epoch: LeaderEpoch(batch.partition_leader_epoch()) }
}

/// Whether a batch has a LeaderChange, as the first of each epoch does.
pub(crate) fn begins_epoch(batch: &Batch<'_>) -> bool {
    let Some(Ok(BatchRecords::Control(records))) = batch.is_control().then(|| decode(batch)) else { return false };
    records.iter().any(|record| matches!(record, ControlRecord::LeaderChange { .. }))
}

/// Whether a batch's base offset and epoch, which its checksum does not cover, can follow `end`.
pub(crate) fn continues(end: OffsetAndEpoch, batch: &Batch<'_>) -> bool {
    let epoch = end_of(batch).epoch;
    let is_in_order = if begins_epoch(batch) { epoch > end.epoch } else { epoch == end.epoch };
    is_in_order && Offset(batch.base_offset()) == end.end_offset
}

/// A voter from the static configuration. It has no directory id and supports only `kraft.version` 0.
pub(crate) fn static_voter(id: BrokerId, endpoints: Vec<VoterEndpoint>) -> Voter {
    Voter { key: ReplicaKey { id, directory_id: Uuid::ZERO }, endpoints, kraft_versions: (0, 0) }
}
