//! One partition's state in the metadata log, and how a change record is merged into it.

use std::iter::{repeat, repeat_n};

use milena_protocol::Uuid;
use milena_protocol::messages::{PartitionChangeRecord, PartitionRecord};
use milena_types::{BrokerId, LeaderEpoch, PartitionEpoch};

use crate::error::ReplayError;
use crate::inline_list::InlineList;

/// The leader id of a leaderless partition in records and responses.
pub const NO_LEADER: i32 = -1;
/// The leader id in a change record that leaves the leader and leader epoch unchanged.
pub const NO_LEADER_CHANGE: i32 = -2;

/// Directory id of a replica that has no directory yet.
pub const fn directory_unassigned() -> Uuid {
    reserved(1)
}

/// Directory id of a replica whose directory failed.
pub const fn directory_lost() -> Uuid {
    reserved(2)
}

/// Directory id of a replica that predates directory assignments.
pub const fn directory_migrating() -> Uuid {
    reserved(0)
}

const fn reserved(last: u8) -> Uuid {
    Uuid::from_bytes([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, last])
}

/// Whether a leader's log is known to hold all acknowledged records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LeaderRecoveryState {
    /// Elected from the ISR.
    #[default]
    Recovered,
    /// Elected uncleanly; the leader must recover first.
    Recovering,
}

impl LeaderRecoveryState {
    /// The wire value in records and requests.
    pub const fn value(self) -> i8 {
        match self {
            Self::Recovered => 0,
            Self::Recovering => 1,
        }
    }

    fn parse(value: i8) -> Result<Self, ReplayError> {
        match value {
            0 => Ok(Self::Recovered),
            1 => Ok(Self::Recovering),
            value => Err(ReplayError::Value { field: "leaderRecoveryState", value: i64::from(value) }),
        }
    }
}

/// One partition of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    /// Assigned brokers; the first one is the preferred leader.
    pub replicas: InlineList<[BrokerId; 5]>,
    /// The log directory of each replica, in the order of `replicas`.
    pub directories: InlineList<[Uuid; 3]>,
    /// In-sync replicas.
    pub isr: InlineList<[BrokerId; 5]>,
    /// Replicas that a reassignment is removing.
    pub removing_replicas: Vec<BrokerId>,
    /// Replicas a reassignment is adding.
    pub adding_replicas: Vec<BrokerId>,
    /// The ELR: replicas outside the ISR that are known to hold all acknowledged records.
    pub eligible_leader_replicas: Vec<BrokerId>,
    /// The last leaders before both the ISR and the ELR became empty.
    pub last_known_elr: Vec<BrokerId>,
    /// The replicas that have left the ELR by an unclean shutdown. They had all committed records until then. No record has
    /// this field: it follows from the changes.
    pub former_elr: Vec<BrokerId>,
    /// The leader, if the partition has one.
    pub leader: Option<BrokerId>,
    /// Whether the leader has to recover.
    pub leader_recovery_state: LeaderRecoveryState,
    /// Incremented whenever a change record sets a leader, even the same one.
    pub leader_epoch: LeaderEpoch,
    /// Incremented on every change.
    pub partition_epoch: PartitionEpoch,
}

impl Partition {
    /// The state a partition record describes.
    ///
    /// # Errors
    /// [`ReplayError::DirectoryCount`], or [`ReplayError::Value`] for an unknown recovery state.
    pub(crate) fn from_record(record: &PartitionRecord<'_>) -> Result<Self, ReplayError> {
        let partition = Self {
            replicas: BrokerId::list_from_wire(&record.replicas).into(),
            directories: or_migrating(&record.directories, record.replicas.len()),
            isr: BrokerId::list_from_wire(&record.isr).into(),
            removing_replicas: BrokerId::list_from_wire(&record.removing_replicas).to_vec(),
            adding_replicas: BrokerId::list_from_wire(&record.adding_replicas).to_vec(),
            eligible_leader_replicas: BrokerId::list_from_wire(
                record.eligible_leader_replicas.as_deref().unwrap_or_default(),
            )
            .to_vec(),
            last_known_elr: BrokerId::list_from_wire(record.last_known_elr.as_deref().unwrap_or_default()).to_vec(),
            former_elr: Vec::new(),
            leader: BrokerId::from_wire(record.leader),
            leader_recovery_state: LeaderRecoveryState::parse(record.leader_recovery_state)?,
            leader_epoch: LeaderEpoch(record.leader_epoch),
            partition_epoch: PartitionEpoch(record.partition_epoch),
        };
        partition.check(record.topic_id, record.partition_id)?;
        Ok(partition)
    }

    /// The log directory of a broker's replica, or `None` if the broker is not a replica.
    pub fn directory_of(&self, broker: BrokerId) -> Option<Uuid> {
        let at = self.replicas.iter().position(|id| *id == broker)?;
        self.directories.get(at).copied()
    }

    /// Whether a replica was in the ISR or the ELR at the last moment at which a leader could commit. If a snapshot of
    /// Kafka's has dropped that set, the last known leader stands for it.
    pub fn was_in_sync(&self, broker: BrokerId) -> bool {
        let mut known = self.isr.iter().chain(&self.eligible_leader_replicas).chain(&self.former_elr).peekable();
        if known.peek().is_some() { known.any(|id| *id == broker) } else { self.last_known_elr.contains(&broker) }
    }

    fn track_former_elr(&mut self, change: &PartitionChangeRecord<'_>) {
        let isr_grows =
            change.isr.as_deref().is_some_and(|isr| isr.iter().any(|id| !self.isr.contains(&BrokerId(*id))));
        if isr_grows || (change.replicas.is_some() && self.leader.is_some()) {
            // The leader may be able to commit without them now.
            self.former_elr.clear();
        } else if let Some(elr) = &change.eligible_leader_replicas {
            self.former_elr.extend(self.eligible_leader_replicas.iter().filter(|id| !elr.contains(&id.0)));
        }
        if let Some(replicas) = &change.replicas {
            self.former_elr.retain(|id| replicas.contains(&id.0));
        }
    }

    /// Applies a change record. Absent lists are unchanged. Increments the partition epoch, and also the leader epoch
    /// if the record sets a leader.
    ///
    /// # Errors
    /// [`ReplayError::DirectoryCount`], or [`ReplayError::Value`] for an unknown recovery state.
    pub fn merge(&mut self, change: &PartitionChangeRecord<'_>) -> Result<(), ReplayError> {
        fn set<List: for<'a> From<&'a [BrokerId]>>(list: &mut List, new: Option<&[i32]>) {
            if let Some(new) = new {
                *list = BrokerId::list_from_wire(new).into();
            }
        }
        self.track_former_elr(change);
        set(&mut self.replicas, change.replicas.as_deref());
        set(&mut self.isr, change.isr.as_deref());
        set(&mut self.removing_replicas, change.removing_replicas.as_deref());
        set(&mut self.adding_replicas, change.adding_replicas.as_deref());
        set(&mut self.eligible_leader_replicas, change.eligible_leader_replicas.as_deref());
        set(&mut self.last_known_elr, change.last_known_elr.as_deref());
        if let Some(directories) = change.directories.as_deref() {
            self.directories = or_migrating(directories, self.replicas.len());
        } else if self.directories.len() != self.replicas.len() {
            // Before metadata version 3.7-IV2, a reassignment changes the replicas and has no directories.
            let known = self.directories.iter().copied();
            self.directories = known.chain(repeat(directory_migrating())).take(self.replicas.len()).collect();
        }
        if change.leader != NO_LEADER_CHANGE {
            self.leader = BrokerId::from_wire(change.leader);
            self.leader_epoch = self.leader_epoch.next();
        }
        if change.leader_recovery_state != -1 {
            self.leader_recovery_state = LeaderRecoveryState::parse(change.leader_recovery_state)?;
        }
        self.partition_epoch = self.partition_epoch.next();
        self.check(change.topic_id, change.partition_id)
    }

    /// Whether a record of this epoch cannot have been written by any leader that the metadata knows of.
    pub fn predates(&self, epoch: LeaderEpoch) -> bool {
        epoch > self.leader_epoch || (epoch == self.leader_epoch && self.leader.is_none())
    }

    /// Whether it has an ELR or a last known ELR.
    pub(crate) fn has_elr(&self) -> bool {
        !self.eligible_leader_replicas.is_empty() || !self.last_known_elr.is_empty()
    }

    /// Clears the ELR and the last known ELR, because a leader may now commit with fewer replicas.
    pub(crate) fn clear_elr(&mut self) {
        if self.has_elr() {
            self.partition_epoch = self.partition_epoch.next();
        }
        self.former_elr.append(&mut self.eligible_leader_replicas);
        self.last_known_elr.clear();
        if self.leader.is_some() {
            self.former_elr.clear();
        }
    }

    fn check(&self, topic_id: Uuid, partition: i32) -> Result<(), ReplayError> {
        if self.directories.len() == self.replicas.len() {
            return Ok(());
        }
        let (replicas, directories) = (self.replicas.len(), self.directories.len());
        Err(ReplayError::DirectoryCount { topic_id, partition, replicas, directories })
    }
}

fn or_migrating(directories: &[Uuid], replicas: usize) -> InlineList<[Uuid; 3]> {
    if directories.is_empty() { repeat_n(directory_migrating(), replicas).collect() } else { directories.into() }
}
