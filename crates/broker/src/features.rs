//! Follow-up work after a feature upgrade: the quorum's control records, and registration data that the older metadata
//! version could not store.

use milena_controller::Records;
use milena_metadata::{Image, KRAFT_VERSION, MetadataVersion};
use milena_protocol::MetadataRecord;
use milena_protocol::messages::NoOpRecord;
use milena_quorum::{BrokerRegistration, ControllerRegistration, MetadataLog, QuorumError};
use milena_raft::VoterEndpoint;

use crate::published::Published;
use crate::publisher::Publisher;
use crate::services::Voting;

/// This node's registrations.
pub struct Registrations {
    /// The controller registration.
    pub controller: ControllerRegistration,
    /// The broker registration.
    pub broker: BrokerRegistration,
}

/// If `records` set `kraft.version`, writes the level through the quorum instead, because it is not stored as a
/// metadata record.
///
/// # Errors
/// As [`MetadataLog::append`].
pub fn raise_kraft_version(
    log: &mut MetadataLog,
    records: &mut Records,
    publisher: &Publisher,
    node: &Registrations,
    now_ms: i64,
) -> Result<(), QuorumError> {
    let level = |record: &MetadataRecord<'static>| match record {
        MetadataRecord::FeatureLevel(level) if level.name == KRAFT_VERSION => Some(level.feature_level),
        _ => None,
    };
    let Some(level) = records.iter().find_map(level) else { return Ok(()) };
    let endpoints = node.controller.listeners.iter().map(|listener| VoterEndpoint {
        name: listener.name.clone(),
        host: listener.host.clone(),
        port: listener.port,
    });
    log.raise_kraft_version(level, endpoints.collect(), now_ms)?;
    publisher.live.voting.store(Voting::of(log).into());
    // The ApiVersions responses cached with the image still have the old level.
    publisher.live.image.store(Published::from(Image::clone(&publisher.live.image.load())).into());
    // Replace the record with a no-op record: the quorum's own records never reach an image.
    records.retain(|record| !matches!(record, MetadataRecord::FeatureLevel(level) if level.name == KRAFT_VERSION));
    records.push(NoOpRecord {}.into());
    Ok(())
}

/// Registers the data of this node that metadata version `before` could not store.
///
/// # Errors
/// As [`MetadataLog::append`].
pub fn follow(
    log: &mut MetadataLog,
    publisher: &Publisher,
    node: &Registrations,
    before: MetadataVersion,
    now_ms: i64,
) -> Result<(), QuorumError> {
    let version = log.image().features().metadata_version();
    if version <= before {
        return Ok(());
    }
    publisher.follow(log.complete_registrations(&node.controller, &node.broker, now_ms)?);
    if version.supports_cordoned_directories() && !before.supports_cordoned_directories() {
        publisher.storage.cordons_unreported();
    }
    Ok(())
}
