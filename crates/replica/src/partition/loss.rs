//! Reports committed records that no replica serves, and the `*.cut` files that may be their last copy.
//!
//! The file `loss-checkpoint` has a line `START END DESCRIPTION` for each loss with such a file. The checkpoint
//! decides only what is reported.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use milena_io::Disk;
use milena_log::{Damage, DamageKind, Log, LogError, counted, kept_bytes, kept_offsets, read_file, replace_file};
use milena_types::{Condition, Offset};

use super::RepairView;

const FILE: &str = "loss-checkpoint";
/// Limit on the losses that are remembered besides the log's damage.
const MAX_LOSSES: usize = 1024;
/// Limit on the losses that a condition describes.
const MAX_DESCRIBED: usize = 5;

/// What is left of a loss, which decides when the report ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Trace {
    /// A lost range of the log, until the log start passes it or it is restored.
    Damage,
    /// A `*.cut` file, until it is deleted.
    Kept,
    /// Nothing that affects a reader or a replica. The loss is reported until the log start passes it or the broker
    /// restarts.
    Nothing,
}

#[derive(Debug)]
pub(super) struct Loss {
    offsets: Range<Offset>,
    description: String,
    trace: Trace,
}

impl Loss {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.splitn(3, ' ');
        let offsets = fields.next()?.parse().ok()?..fields.next()?.parse().ok()?;
        Some(Self { offsets, description: fields.next()?.to_owned(), trace: Trace::Kept })
    }

    fn line(&self) -> String {
        format!("{} {} {}\n", self.offsets.start, self.offsets.end, self.description)
    }

    /// The loss and its remedy, for [`Condition::Lost`].
    fn describe(&self) -> String {
        match self.trace {
            Trace::Damage => self.description.clone(),
            Trace::Kept => format!(
                "{}; produce them again from their source or, if intact there, from the *.cut files, and delete those files",
                self.description
            ),
            Trace::Nothing => format!("{}; produce them again", self.description),
        }
    }

    fn add_to(self, losses: &mut Vec<Loss>) {
        let is_known = losses.iter().any(|known| known.offsets == self.offsets && known.trace != Trace::Damage);
        if !is_known && losses.len() < MAX_LOSSES {
            losses.push(self);
        }
    }
}

impl RepairView<'_> {
    /// Call when a leader was elected without these committed offsets.
    pub(crate) fn report_loss(self, Range { start, end }: Range<Offset>) {
        tracing::error!(partition = %self.partition, from = start.0, to = end.0, "the leader lacks committed records");
        self.add_loss(start..end, format!("a leader was elected without the committed offsets {start} to {}", end - 1));
    }

    /// Call when a log with replication factor 1 is opened. The log had the offsets below `durable`. `was_cut` is
    /// whether recovery has moved batches to `*.cut` files.
    pub(crate) fn report_lost_tail(self, durable: Offset, was_cut: bool) {
        let end = self.partition.log_end_offset();
        if was_cut {
            self.add_loss(end..durable.max(end + 1), format!("recovery has cut the offsets {end} and above"));
        } else if end < durable && !self.partition.settings().log.tiered {
            self.add_loss(end..durable, format!("the offsets {end} to {} were missing at startup", durable - 1));
        }
    }

    /// Reports records that the log no longer has a place for. If they were cut, [check](Self::check_kept_files) the files next.
    pub(crate) fn add_loss(self, offsets: Range<Offset>, description: String) {
        self.change_losses(|losses| Loss { offsets, description, trace: Trace::Nothing }.add_to(losses));
    }

    /// Reports the lost ranges of the locked log.
    pub(super) fn publish_losses(self, log: &Log) {
        let loss = |damage: &Damage| {
            let policy = if log.config().delete { "" } else { ", once cleanup.policy includes delete" };
            let command = format!(
                "milena topic delete-records {}:{}:{}",
                self.partition.topic.name, self.partition.index, damage.offsets.end
            );
            let description = format!(
                "no replica has {damage} intact; `{command}` removes them and all earlier records{policy}, so save those first"
            );
            Loss { offsets: damage.offsets.clone(), description, trace: Trace::Damage }
        };

        self.change_losses(|losses| {
            losses.retain(|known| known.trace != Trace::Damage);
            losses.extend(log.damage().filter(|damage| damage.kind == DamageKind::Lost).map(loss));
        });
    }

    /// Runs `change`, forgets the losses whose report has ended, and publishes the others as [`Condition::Lost`].
    fn change_losses<T>(self, change: impl FnOnce(&mut Vec<Loss>) -> T) -> T {
        let partition = self.partition;
        let mut losses = self.repair.losses.lock();
        let result = change(&mut losses);
        losses.retain(|loss| loss.trace == Trace::Kept || loss.offsets.end > partition.log_start_offset());
        losses.sort_by_key(|loss| (loss.trace, loss.offsets.start));

        let mut parts = Vec::from_iter(losses.iter().take(MAX_DESCRIBED).map(Loss::describe));
        if losses.len() > MAX_DESCRIBED {
            parts.push(format!("{} more", losses.len() - MAX_DESCRIBED));
        }
        if parts.is_empty() {
            partition.clear_condition(Condition::Lost);
        } else {
            partition.set_condition(Condition::Lost, parts.join("; "));
        }
        result
    }

    /// Updates [`Condition::Kept`] and [`Condition::Lost`], by listing the log's directory.
    pub(crate) fn check_kept_files(self) {
        let partition = self.partition;
        let log = partition.log();
        let disk = Arc::clone(log.disk());
        let dir = log.dir().to_owned();
        drop(log);

        // The log may have been moved or deleted a moment ago. The check is repeated while either condition lasts.
        if let Err(error) = self.check_kept_files_in(&*disk, &dir) {
            tracing::debug!(%partition, %error, "the kept files can't be checked");
        }
    }

    fn check_kept_files_in(self, disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
        let partition = self.partition;
        let bytes = kept_bytes(disk, dir)?;
        if bytes > 0 {
            let detail = format!("{} in {}", counted(bytes, "byte", "bytes"), dir.join("*.cut").display());
            partition.set_condition(Condition::Kept, detail);
        } else {
            let had_kept_files = partition.clear_condition(Condition::Kept);
            if !had_kept_files && !partition.has_condition(Condition::Lost) {
                return Ok(());
            }
        }

        let path = dir.join(FILE);
        let saved = read_file(disk, &path)?.unwrap_or_default();
        let kept = kept_offsets(disk, dir)?;
        let text = self.change_losses(|losses| match_files(losses, &String::from_utf8_lossy(&saved), &kept));

        if text.as_bytes() == saved {
            return Ok(());
        }
        if text.is_empty() {
            // A checkpoint that stays behind is harmless, because a line counts only with its `*.cut` file.
            _ = disk.remove_file(&path);
            return Ok(());
        }
        replace_file(disk, &path, text.as_bytes())
    }
}

/// Adds the `saved` losses, and compares all with the first offsets of the `kept` files. Returns the lines to save.
fn match_files(losses: &mut Vec<Loss>, saved: &str, kept: &[Offset]) -> String {
    for loss in saved.lines().filter_map(Loss::parse) {
        loss.add_to(losses);
    }

    losses.retain_mut(|loss| {
        let is_kept = kept.iter().any(|offset| loss.offsets.contains(offset));
        if is_kept && loss.trace == Trace::Nothing {
            loss.trace = Trace::Kept;
        }
        is_kept || loss.trace != Trace::Kept
    });

    losses.iter().filter(|loss| loss.trace == Trace::Kept).map(Loss::line).collect()
}
