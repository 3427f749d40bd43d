//! Notices a journal that only a start can replay.

use std::path::Path;

use milena_io::RealDisk;

use crate::holder::holder;

/// What to do about [`awaits_replay`].
pub const ADVICE: &str = "Its segments may lack acknowledged records until then. Start and stop this release first. \
                          Before that, do not copy them, and do not open them with Kafka or an earlier release.";

/// A message, if no broker runs on the log directory `dir` and the last one has left its journal.
pub fn awaits_replay(dir: &Path) -> Option<String> {
    let has_journal = milena_log::journal_files(&RealDisk::new(), dir).is_ok_and(|files| !files.is_empty());
    let is_crashed = has_journal && holder(dir).is_none() && !dir.join(".kafka_cleanshutdown").exists();
    is_crashed.then(|| format!("{} has a journal that the next start replays", dir.display()))
}
