//! Checks at startup whether a controller's place in the quorum lets it run.

use std::path::Path;

use milena_io::Disk;
use milena_log::read_file;
use milena_raft::{ElectionState, VoterSet};

use crate::error::QuorumError;
use crate::files::METADATA_DIR;
use crate::integrity::{ValidRange, holds_no_metadata};
use crate::options::MetadataLogOptions;
use crate::raft_log::QUORUM_STATE;
use crate::voter_history::VoterHistory;
use crate::{checkpoint, recovery};

/// Whether a controller has no metadata records, and would not fetch them from another node.
///
/// # Errors
/// [`QuorumError`] when the directory or its bootstrap snapshot cannot be read.
pub fn starts_without_metadata(disk: &dyn Disk, options: &MetadataLogOptions) -> Result<bool, QuorumError> {
    if !options.raft.is_controller || !holds_no_metadata(disk, &options.metadata_dir)? {
        return Ok(false);
    }
    let stored = checkpoint::read(disk, &options.metadata_dir, options.directory_id)?;
    if stored.is_some_and(|stored| !stored.log.voters.is_empty()) {
        // The leader will announce itself.
        return Ok(false);
    }
    let found = recovery::load(disk, options, &options.metadata_dir.join(METADATA_DIR), &ValidRange::default())?;
    Ok(options.is_only_voter(found.voters.latest()) || knows_no_other(options, found.voters.latest()))
}

/// Checks a controller that is not the only voter.
pub(crate) fn check(options: &MetadataLogOptions, latest: &VoterSet) -> Result<(), QuorumError> {
    let local = options.local();
    let voters = latest.iter().map(|voter| voter.key.id.to_string()).collect::<Vec<_>>().join(", ");
    if !latest.contains(local) && knows_no_other(options, latest) {
        let mut remedy = "name the quorum's controllers in controller.quorum.bootstrap.servers".to_owned();
        if let Some(voter) = latest.get(local.id) {
            let id = voter.key.directory_id;
            let file = options.metadata_dir.join("meta.properties");
            remedy = format!("if it is that voter, set directory.id={id} in {}; otherwise {remedy}", file.display());
        }
        return Err(QuorumError::NotAVoter {
            node_id: local.id,
            directory_id: local.directory_id.to_string(),
            voters,
            remedy,
        });
    }
    Ok(())
}

/// Whether this node has last run as the only voter of a static quorum, so that its whole log is committed.
pub(crate) fn was_only_voter(
    disk: &dyn Disk,
    dir: &Path,
    options: &MetadataLogOptions,
    history: &VoterHistory,
) -> Result<bool, QuorumError> {
    let stored = read_file(disk, &dir.join(QUORUM_STATE))?.unwrap_or_default();
    Ok(history.kraft_version() == 0
        && ElectionState::listed_voters(&String::from_utf8_lossy(&stored)) == [options.node_id])
}

fn knows_no_other(options: &MetadataLogOptions, voters: &VoterSet) -> bool {
    options.raft.other_controllers(options.node_id, voters).is_empty()
}
