//! Moves the offsets of consumer groups. A group continues in each partition of the target at its first unread record.

use milena_client::admin::CommittedOffset;
use milena_client::{Admin, TopicPartition};
use milena_protocol::ErrorCode;
use milena_records::crc32c;

use super::checkpoint::{self, Checkpoint, GroupProgress};
use super::source::Source;
use super::{Result, failed, refuse};
use crate::groups::{self, SHARE};

/// A group's offsets in the source. A partition without one counts as unread.
pub(super) async fn read(admin: &Admin, group: &str, topic: &str, partitions: usize) -> Result<Vec<i64>> {
    check_idle(admin, group).await?;
    let mut committed = admin.committed_offsets(group).await.map_err(failed("group", group))?;
    committed.retain(|(at, _)| &*at.topic == topic && (at.partition as usize) < partitions);
    if committed.is_empty() {
        refuse!("group {group} has no offsets in topic {topic}");
    }

    let mut offsets = vec![0; partitions];
    for (at, committed) in committed {
        offsets[at.partition as usize] = committed.offset;
    }
    Ok(offsets)
}

async fn check_idle(admin: &Admin, group: &str) -> Result<()> {
    let described = match groups::describe(admin, group).await {
        Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => return Ok(()),
        described => described.map_err(failed("group", group))?,
    };
    if [SHARE, "streams"].contains(&described.kind) {
        refuse!("group {group} is a {} group, which has more state than its offsets", described.kind);
    }
    if !described.members.is_empty() {
        refuse!("group {group} has members; stop them first");
    }
    Ok(())
}

/// A group that comes along.
pub(super) struct Group<'a> {
    pub(super) id: &'a str,
    /// By partition of the source.
    committed: &'a [i64],
    pub(super) progress: GroupProgress,
}

impl<'a> Group<'a> {
    /// `admin` is the target's.
    pub(super) async fn new(admin: &Admin, id: &'a str, source: &'a Source, at: &Checkpoint) -> Result<Self> {
        let Some(committed) = source.origin.groups.get(id) else {
            refuse!("the dump has no offsets of group {id}; pass --group to `milena topic dump` too");
        };
        check_idle(admin, id).await?;

        let hash = crc32c(format!("{id} {committed:?}").as_bytes());
        if let Some(progress) = at.groups.iter().find(|it| it.hash == hash) {
            return Ok(Self { id, committed, progress: progress.clone() });
        }

        // The places of the earlier records are not known any more. Only markers and gaps may lie in between.
        let unread = Vec::from_iter(committed.iter().zip(&at.starts).map(|(offset, start)| *offset.max(start)));
        let mut cursors = source.cursors(&unread, &at.positions);
        for (partition, (offset, position)) in unread.iter().zip(&at.positions).enumerate() {
            let is_deleted = *offset < source.log_starts[partition];
            if offset < position && (is_deleted || cursors.peek(partition).await?.is_some()) {
                refuse!(
                    "group {id} is at offset {offset} of {}-{partition}, and an earlier run has copied up to {position} \
                     without it; let the group catch up, or delete the target to start again",
                    source.origin.topic
                );
            }
        }
        Ok(Self {
            id,
            committed,
            progress: GroupProgress { hash, first_unread: vec![None; at.offsets.len()], repeats: 0 },
        })
    }

    /// Notes the new place of a record. Both are a partition and an offset.
    pub(super) fn on_record(&mut self, (partition, offset): (usize, i64), (new_partition, new_offset): (usize, i64)) {
        let first_unread = &mut self.progress.first_unread[new_partition];
        if offset >= self.committed[partition] {
            first_unread.get_or_insert(new_offset);
        } else if first_unread.is_some() {
            self.progress.repeats += 1;
        }
    }

    /// Commits its offsets in the target, which has been written up to `ends`.
    pub(super) async fn commit(&self, admin: &Admin, topic: &str, ends: &[i64]) -> Result<()> {
        let mut offsets = Vec::new();
        for (partition, (first_unread, end)) in (0..).zip(self.progress.first_unread.iter().zip(ends)) {
            offsets.push((TopicPartition::new(topic, partition), CommittedOffset::at(first_unread.unwrap_or(*end))));
        }
        checkpoint::commit(admin, self.id, &offsets).await
    }
}
