//! The receipt for an append, with which its writer waits for the commit.

use milena_types::{LeaderEpoch, Offset};

/// Identifies appended records. An offset alone does not: after a change of leader the log may be truncated, and the
/// high watermark may then pass the same offset with other records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitTicket {
    /// The leader epoch in which the records were appended.
    pub leader_epoch: LeaderEpoch,
    /// The offset after the last of them.
    pub end_offset: Offset,
}

impl CommitTicket {
    /// Whether the records are committed: `None` while they still may be, and `Some(false)` once their leadership has
    /// ended. Read `high_watermark` before `leader_epoch`.
    #[inline]
    pub fn is_committed(self, high_watermark: Offset, leader_epoch: LeaderEpoch) -> Option<bool> {
        if leader_epoch != self.leader_epoch {
            Some(false)
        } else {
            (high_watermark >= self.end_offset).then_some(true)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_succeeds_only_in_its_own_leader_epoch() {
        let ticket = CommitTicket { leader_epoch: LeaderEpoch(3), end_offset: Offset(10) };
        assert_eq!(ticket.is_committed(Offset(9), LeaderEpoch(3)), None);
        assert_eq!(ticket.is_committed(Offset(10), LeaderEpoch(3)), Some(true));
        assert_eq!(ticket.is_committed(Offset(9), LeaderEpoch(4)), Some(false));
        assert_eq!(ticket.is_committed(Offset(20), LeaderEpoch(5)), Some(false));
    }
}
