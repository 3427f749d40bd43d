//! A log directory as a whole: every partition, the checkpoints, the metadata quorum's snapshots.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use milena_io::{Disk, OpenMode};
use milena_types::Offset;

use super::{BrokerCondition, Finding, Verified, VerifyReport, verify_partition};
use crate::directory::{Checkpoint, LogDirectory};
use crate::error::{IoContext, LogError, Result};
use crate::names::{DirKind, PartitionDirName};
use crate::scan::{Window, check_batch};

/// Checks every partition of a log directory, its checkpoints, and the snapshots of the metadata quorum.
///
/// # Errors
/// [`LogError::Io`] when the directory can't be listed. Files that can't be read are findings.
pub fn verify_directory(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    condition: BrokerCondition,
    report: &mut dyn VerifyReport,
) -> Result<Verified> {
    let directory = LogDirectory::unlocked(Arc::clone(disk), dir);
    if let Err(error) = directory.meta_properties() {
        problem(report, &dir.join("meta.properties"), &error);
    }

    let mut verified = Verified::default();
    let mut ends = BTreeMap::new();
    for entry in disk.list(dir).context("listing", dir)?.into_iter().filter(|entry| entry.is_dir) {
        let path = dir.join(&entry.name);
        let Some(name) = PartitionDirName::parse(&entry.name) else {
            if entry.name != "remote-log-index-cache" {
                let description = "is not named topic-partition; a broker fails to start with this directory";
                report.found(Finding { path, position: None, is_problem: true, description: description.to_owned() });
            }
            continue;
        };

        // A directory of any kind shows that the partition is not missing, but only the current one has its log end.
        ends.entry((name.topic.clone(), name.partition)).or_insert(None);
        if name.kind == DirKind::Delete {
            let description = "is pending deletion and was not checked".to_owned();
            report.found(Finding { path, position: None, is_problem: false, description });
            continue;
        }

        match verify_partition(disk, &path, condition, None, report) {
            Ok((one, end)) => {
                verified += one;
                if name.kind == DirKind::Current {
                    ends.insert((name.topic.clone(), name.partition), Some(end));
                }
            }
            // A running broker deletes partitions.
            Err(_) if condition == BrokerCondition::Running && !matches!(disk.metadata(&path), Ok(Some(_))) => {}
            Err(error) => problem(report, &path, &error),
        }

        if name.topic == "__cluster_metadata" {
            snapshots(disk, &path, report)?;
        }
    }

    for checkpoint in Checkpoint::ALL {
        checkpoint_fits(&directory, checkpoint, condition, &ends, report);
    }
    Ok(verified)
}

fn problem(report: &mut dyn VerifyReport, path: &Path, error: &LogError) {
    let (position, description) = match error {
        LogError::BadFile { reason, .. } => (None, reason.clone()),
        LogError::Io { operation, source, .. } => (None, format!("{operation}: {source}")),
        other => (None, other.to_string()),
    };
    report.found(Finding { path: path.to_owned(), position, is_problem: true, description });
}

/// Checks that no checkpointed offset is past its log end and that no non-empty log is missing. `ends` has an entry for
/// each directory, with the log end offset if it is current and was read. Both checks are skipped under a running
/// broker, where offsets move.
fn checkpoint_fits(
    directory: &LogDirectory,
    checkpoint: Checkpoint,
    condition: BrokerCondition,
    ends: &BTreeMap<(String, i32), Option<Offset>>,
    report: &mut dyn VerifyReport,
) {
    let path = directory.path().join(checkpoint.file_name());
    let offsets = match directory.read_checkpoint(checkpoint) {
        Ok(offsets) => offsets,
        Err(error) => return problem(report, &path, &error),
    };

    for (topic, partition, offset) in offsets.iter() {
        let end = ends.get(&(topic.to_owned(), partition));
        if end.is_none()
            && offset > Offset::ZERO
            && checkpoint == Checkpoint::RecoveryPoint
            && condition != BrokerCondition::Running
        {
            // After a crash the line may be that of a deleted topic.
            let description = format!("has offset {offset} for {topic}-{partition}, whose directory is missing");
            report.found(Finding {
                path: path.clone(),
                position: None,
                is_problem: condition == BrokerCondition::Stopped,
                description,
            });
        }

        let Some(&Some(end)) = end else { continue };
        if offset > end && condition != BrokerCondition::Running {
            // The high watermark is not synced with its log, and startup clamps it to the log end.
            let is_problem = checkpoint != Checkpoint::HighWatermark;
            let description = format!("has offset {offset} for {topic}-{partition}, whose log ends at {end}");
            report.found(Finding { path: path.clone(), position: None, is_problem, description });
        }
    }
}

/// Checks that each metadata snapshot consists of whole batches from a header to a footer.
fn snapshots(disk: &Arc<dyn Disk>, dir: &Path, report: &mut dyn VerifyReport) -> Result<()> {
    for entry in disk.list(dir).context("listing", dir)? {
        if !entry.name.ends_with(".checkpoint") {
            continue;
        }
        let path = dir.join(&entry.name);
        match verify_snapshot(disk, &path) {
            Ok(None) => {}
            Ok(Some((position, description))) => {
                report.found(Finding { path, position: Some(position), is_problem: true, description });
            }
            Err(error) => problem(report, &path, &error),
        }
    }
    Ok(())
}

/// Checks a metadata snapshot. Returns the position and description of a problem, if any.
///
/// # Errors
/// [`LogError::Io`].
pub fn verify_snapshot(disk: &Arc<dyn Disk>, path: &Path) -> Result<Option<(u64, String)>> {
    let file = disk.open(path, OpenMode::Read).context("opening", path)?;
    let size = file.len().context("checking the size of", path)?;
    let mut window = Window::new(&*file, size);

    // The header and the footer are control batches.
    let mut position = 0;
    let mut last_is_control = false;
    while position < size {
        match check_batch(&mut window, position, size).context("reading", path)? {
            Ok(batch) if position == 0 && !batch.is_control() => {
                return Ok(Some((0, "does not begin with a snapshot's header".to_owned())));
            }
            Ok(batch) => {
                position = batch.end();
                last_is_control = batch.is_control();
            }
            Err(reason) => return Ok(Some((position, reason))),
        }
    }

    Ok((!last_is_control).then(|| (size, "does not end with a snapshot's footer".to_owned())))
}
