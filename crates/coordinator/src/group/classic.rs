//! A classic group: its members, state and generation. The request handlers are in the sibling modules `join`, `sync`
//! and `leave`. `rebalance` moves the group to the next generation, and `migrate` supports conversion to and from a
//! consumer group.
//!
//! Requests change the in-memory group directly. Its record stores only the durable state: the members of a generation
//! and their assignments.
//!
//! | state | ends when | next state |
//! |---|---|---|
//! | Empty | a member joins | PreparingRebalance |
//! | PreparingRebalance | all members have joined, or the join timer fires | CompletingRebalance, or Empty |
//! | CompletingRebalance | the leader's assignment is committed | Stable |
//! | CompletingRebalance, Stable | a member joins, leaves, expires or changes its protocols | PreparingRebalance |
//!
//! The end of PreparingRebalance begins a new generation. For example, A is the only member in generation 1, and owns
//! partitions 0 and 1:
//!
//! ```text
//! event                     state afterwards     generation  response
//! JoinGroup of B            PreparingRebalance   1           waits
//! Heartbeat of A            PreparingRebalance   1           REBALANCE_IN_PROGRESS
//! OffsetCommit of A         PreparingRebalance   1           accepted: offset 40 for partition 1
//! JoinGroup of A            CompletingRebalance  2           to A and B; the leader A gets the member list
//! SyncGroup of B            CompletingRebalance  2           waits
//! SyncGroup of A            CompletingRebalance  2           waits for the record with A's assignment
//! the record is committed   Stable               2           partition 0 to A, and partition 1 to B
//! ```
//!
//! B then resumes partition 1 at offset 40. A late commit with generation 1 gets ILLEGAL_GENERATION.

mod member;
mod migrate;
mod rebalance;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::messages::ConsumerProtocolSubscription;
use milena_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use milena_protocol::messages::join_group_response::JoinGroupResponseMember;
use milena_protocol::{ErrorCode, Message, Reader, Str};

use super::{GroupCx, Timer};
use crate::cost::are_few;
use crate::partition::java_bucket;
pub(super) use member::{Member, Protocols};
pub(super) use rebalance::{join_error, sync_error};

/// Protocol type of consumers.
pub(super) const CONSUMER: &str = "consumer";

/// State of a classic group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// No members.
    Empty,
    /// Members are joining.
    PreparingRebalance,
    /// Waiting for the leader's assignment.
    CompletingRebalance,
    /// Every member has its assignment, or may fetch it.
    Stable,
}

impl State {
    /// Kafka's name for the state.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

/// When the retention period of a group's offsets starts.
#[derive(Debug, Clone, Copy)]
pub(super) enum Retention {
    /// The offsets do not expire in the group's current state.
    Unlimited,
    /// At each offset's commit time.
    SinceCommit,
    /// When the group became empty, ms since 1970.
    SinceEmpty(i64),
}

/// The member identity that a request carries.
#[derive(Debug, Clone, Copy)]
pub(super) struct Identity<'r> {
    /// The member's id.
    pub(super) member: &'r str,
    /// The group instance id of a static member.
    pub(super) instance: Option<&'r str>,
}

/// A classic group.
#[derive(Debug)]
pub(super) struct ClassicGroup {
    id: Arc<str>,
    state: State,
    /// Set while a rebalance that began in an empty group may still be delayed.
    initial: Option<InitialRebalance>,
    /// When the state was entered, ms since 1970.
    state_since: Option<i64>,
    protocol_type: Option<String>,
    protocol_name: Option<String>,
    generation: i32,
    /// The last generation whose leader has submitted an assignment.
    assigned_generation: Option<i32>,
    leader: Option<Arc<str>>,
    members: BTreeMap<Arc<str>, Member>,
    /// Member ids of static members, by instance id.
    static_members: BTreeMap<String, Arc<str>>,
    /// Members that were given an id and have yet to rejoin with it.
    pending_joins: BTreeSet<Arc<str>>,
    /// Members that have not sent SyncGroup yet.
    pending_syncs: BTreeSet<Arc<str>>,
    /// Number of members with a pending JoinGroup.
    awaiting_joins: usize,
    /// Number of members that support each protocol.
    supported: BTreeMap<String, usize>,
    /// The topics that the consumers subscribe to, if known.
    subscribed: Option<BTreeSet<String>>,
}

/// The delay of the first rebalance of an empty group.
#[derive(Debug, Clone, Copy)]
struct InitialRebalance {
    /// The length of the current wait.
    delay_ms: i32,
    /// The part of the rebalance timeout that is left for further waits.
    remaining_ms: i32,
    /// Whether a member has joined since the delay began.
    member_added: bool,
}

impl ClassicGroup {
    /// An empty group that members are about to join.
    pub(super) fn new(id: Arc<str>, state_since: Option<i64>) -> Self {
        Self {
            id,
            state: State::Empty,
            initial: None,
            state_since,
            protocol_type: None,
            protocol_name: None,
            generation: 0,
            assigned_generation: None,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending_joins: BTreeSet::new(),
            pending_syncs: BTreeSet::new(),
            awaiting_joins: 0,
            supported: BTreeMap::new(),
            subscribed: None,
        }
    }

    /// Creates a simple group, which only stores offsets.
    pub(super) fn simple(id: Arc<str>) -> Self {
        Self::new(id, None)
    }

    /// Whether the group has only ever had offsets, like a group whose offsets a mirror has committed.
    pub(super) fn is_simple(&self) -> bool {
        self.is_empty() && !self.is_recorded()
    }

    /// Whether the group has a record in the log. A simple group has none.
    pub(super) fn is_recorded(&self) -> bool {
        self.protocol_type.is_some() || self.state_since.is_some()
    }

    /// Notes that the leader has submitted this generation's assignment. Returns false if it has done so before.
    pub(super) fn begin_assignment(&mut self) -> bool {
        self.assigned_generation.replace(self.generation) != Some(self.generation)
    }

    pub(super) fn id(&self) -> &Arc<str> {
        &self.id
    }

    pub(super) fn state(&self) -> State {
        self.state
    }

    /// The members' protocol type, or `None` for a simple group.
    pub(super) fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    /// The protocol of this generation.
    pub(super) fn protocol_name(&self) -> Option<&str> {
        self.protocol_name.as_deref()
    }

    pub(super) fn generation(&self) -> i32 {
        self.generation
    }

    /// Whether the group is in state Empty.
    pub(super) fn is_empty(&self) -> bool {
        self.state == State::Empty
    }

    /// Number of members.
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether it is cheap to copy all members.
    pub(super) fn is_small(&self) -> bool {
        are_few(self.members.values().flat_map(Member::sizes))
    }

    /// Number of members with a pending JoinGroup.
    pub(super) fn awaiting_joins(&self) -> usize {
        self.awaiting_joins
    }

    pub(super) fn member(&self, id: &str) -> Option<&Member> {
        self.members.get(id)
    }

    pub(super) fn member_mut(&mut self, id: &str) -> Option<&mut Member> {
        self.members.get_mut(id)
    }

    /// The leader's member id.
    pub(super) fn leader(&self) -> Option<&Arc<str>> {
        self.leader.as_ref()
    }

    /// Whether a member is the leader.
    pub(super) fn is_leader(&self, member: &str) -> bool {
        self.leader.as_deref() == Some(member)
    }

    /// The member id of a static member.
    pub(super) fn static_member(&self, instance: &str) -> Option<&Arc<str>> {
        self.static_members.get(instance)
    }

    /// Whether a member was given an id and has yet to rejoin with it.
    pub(super) fn is_pending(&self, member: &str) -> bool {
        self.pending_joins.contains(member)
    }

    /// Records a member id that was handed out with MEMBER_ID_REQUIRED.
    pub(super) fn add_pending(&mut self, member: Arc<str>) {
        self.pending_joins.insert(member);
    }

    /// Checks that a request comes from a member.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, or FENCED_INSTANCE_ID if another member holds the instance id.
    pub(super) fn check_member(&self, sender: Identity<'_>) -> Result<(), ErrorCode> {
        if let Some(instance) = sender.instance {
            match self.static_member(instance) {
                None => return Err(ErrorCode::UNKNOWN_MEMBER_ID),
                Some(member) if **member != *sender.member => return Err(ErrorCode::FENCED_INSTANCE_ID),
                Some(_) => {}
            }
        }
        if self.members.contains_key(sender.member) { Ok(()) } else { Err(ErrorCode::UNKNOWN_MEMBER_ID) }
    }

    /// Checks that offsets may be committed.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID, ILLEGAL_GENERATION or REBALANCE_IN_PROGRESS.
    pub(super) fn may_commit(&self, sender: Identity<'_>, generation: i32) -> Result<(), ErrorCode> {
        if generation < 0 && self.is_empty() {
            // An admin client, or a consumer with manual assignment.
            return Ok(());
        }
        if generation < 0 && sender.member.is_empty() && sender.instance.is_none() {
            return Err(ErrorCode::UNKNOWN_MEMBER_ID);
        }

        self.check_member(sender)?;
        if generation != self.generation {
            return Err(ErrorCode::ILLEGAL_GENERATION);
        }

        // During PreparingRebalance the members still own their partitions, and commit before they rejoin. During
        // CompletingRebalance they know the new generation, but not yet their assignment.
        match self.state {
            State::CompletingRebalance => Err(ErrorCode::REBALANCE_IN_PROGRESS),
            _ => Ok(()),
        }
    }

    /// Whether a member may commit offsets in a transaction.
    pub(super) fn may_commit_in_transaction(&self, sender: Identity<'_>, generation: i32) -> Result<(), ErrorCode> {
        if generation < 0 && self.is_empty() {
            return Ok(());
        }
        self.check_member(sender)?;
        if generation == self.generation { Ok(()) } else { Err(ErrorCode::ILLEGAL_GENERATION) }
    }

    /// Whether OffsetDelete is allowed. Groups of consumers are then checked per topic. Other groups must be empty.
    pub(super) fn may_delete_offsets(&self) -> bool {
        self.is_empty() || self.is_of_consumers()
    }

    fn is_of_consumers(&self) -> bool {
        self.protocol_type() == Some(CONSUMER)
    }

    /// Whether the group subscribes to a topic. Consumers with unknown subscriptions count as subscribed to all topics.
    pub(super) fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.subscribed {
            Some(topics) => topics.contains(topic),
            None => self.is_of_consumers(),
        }
    }

    /// When the retention period of the group's offsets starts. A group with members lets offsets expire only while it
    /// is stable and its subscriptions are known.
    pub(super) fn offset_retention(&self) -> Retention {
        if self.protocol_type.is_none() {
            return Retention::SinceCommit;
        }
        match self.state {
            State::Empty => self.state_since.map_or(Retention::SinceCommit, Retention::SinceEmpty),
            State::Stable if self.is_of_consumers() && self.subscribed.is_some() => Retention::SinceCommit,
            _ => Retention::Unlimited,
        }
    }

    /// Whether a member with these protocols is compatible with the group.
    pub(super) fn supports(&self, protocol_type: &str, protocols: &[JoinGroupRequestProtocol<'_>]) -> bool {
        if self.is_empty() {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        let by_all = |name: &str| self.supported.get(name).copied().unwrap_or(0) == self.members.len();
        self.protocol_type() == Some(protocol_type) && protocols.iter().any(|protocol| by_all(&protocol.name))
    }

    /// Starts or restarts a member's session timer.
    pub(super) fn start_session(&self, member: &str, timeout_ms: i32, cx: &mut GroupCx<'_, '_>) {
        let id = self.members.get_key_value(member).map(|(id, _)| Arc::clone(id)).unwrap_or_else(|| member.into());
        cx.set_timer(Timer::Session { group: Arc::clone(&self.id), member: id }, timeout_ms.into());
    }

    /// Restarts a member's session timer with its own session timeout.
    pub(super) fn renew_session(&self, member: &str, cx: &mut GroupCx<'_, '_>) {
        if let Some(timeout_ms) = self.member(member).map(|member| member.session_timeout_ms) {
            self.start_session(member, timeout_ms, cx);
        }
    }

    /// Cancels a member's session timer.
    pub(super) fn end_session(&self, member: &str, cx: &mut GroupCx<'_, '_>) {
        cx.cancel_timer(&Timer::Session { group: Arc::clone(&self.id), member: member.into() });
    }

    /// Adds a member, which becomes the leader if there is none.
    pub(super) fn add(&mut self, member: Member) {
        let id = Arc::clone(&member.id);
        if let Some(instance) = &member.instance {
            self.static_members.insert(instance.clone(), Arc::clone(&id));
        }
        if self.members.is_empty() {
            self.protocol_type = Some(member.protocol_type.clone());
        }
        if self.leader.is_none() {
            self.leader = Some(Arc::clone(&id));
        }

        self.count_protocols(&member.protocols);
        if member.join.is_some() {
            self.awaiting_joins += 1;
        }
        self.pending_joins.remove(&id);
        if let Some(initial) = &mut self.initial {
            initial.member_added = true;
        }

        self.members.insert(id, member);
    }

    /// Removes a member. If it was the leader, the first remaining member takes over.
    pub(super) fn remove(&mut self, id: &str) {
        if let Some(member) = self.members.remove(id) {
            self.uncount_protocols(&member.protocols);
            if member.join.is_some() {
                self.awaiting_joins -= 1;
            }
            if let Some(instance) = &member.instance {
                self.static_members.remove(instance);
            }
        }

        if self.is_leader(id) {
            self.leader = self.members.keys().next().cloned();
        }
        self.pending_joins.remove(id);
        self.pending_syncs.remove(id);
    }

    /// The ids of all members.
    pub(super) fn member_ids(&self) -> Vec<Arc<str>> {
        self.members.keys().cloned().collect()
    }

    /// Changes a static member's id. The member keeps all other state, including leadership.
    pub(super) fn rename(&mut self, instance: &str, old: &str, new: Arc<str>) {
        let Some(mut member) = self.members.remove(old) else { return };
        member.id = Arc::clone(&new);

        if self.is_leader(old) {
            self.leader = Some(Arc::clone(&new));
        }
        if self.pending_syncs.remove(old) {
            self.pending_syncs.insert(Arc::clone(&new));
        }
        self.static_members.insert(instance.to_owned(), Arc::clone(&new));
        self.members.insert(new, member);
    }

    /// Replaces a member's protocols.
    pub(super) fn set_protocols(&mut self, id: &str, protocols: Protocols) {
        let Some(member) = self.members.get_mut(id) else { return };
        let before = std::mem::replace(&mut member.protocols, protocols.clone());
        self.uncount_protocols(&before);
        self.count_protocols(&protocols);
    }

    /// Adds a member's protocols to `supported`.
    fn count_protocols(&mut self, protocols: &Protocols) {
        for name in protocols.names() {
            *self.supported.entry(name.to_owned()).or_default() += 1;
        }
    }

    /// Subtracts a member's protocols from `supported`.
    fn uncount_protocols(&mut self, protocols: &Protocols) {
        for name in protocols.names() {
            if let Some(count) = self.supported.get_mut(name) {
                *count -= 1;
                if *count == 0 {
                    self.supported.remove(name);
                }
            }
        }
    }

    /// Selects the group's protocol. Each member votes for its first choice among the protocols that all members
    /// support. Ties are broken as in Kafka, by Java's hash table order.
    fn select_protocol(&self) -> Option<String> {
        let candidates = self
            .supported
            .iter()
            .filter(|(_, count)| **count == self.members.len())
            .map(|(name, _)| &**name)
            .collect::<BTreeSet<_>>();

        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.members.values() {
            if let Some(name) = member.protocols.names().find(|name| candidates.contains(name)) {
                *votes.entry(name).or_default() += 1;
            }
        }

        let len = votes.len();
        let order = |(name, votes): &(&str, usize)| (*votes, std::cmp::Reverse(java_bucket(name, len)));
        votes.into_iter().max_by_key(order).map(|(name, _)| name.to_owned())
    }

    /// Whether the next generation would select the current protocol.
    pub(super) fn keeps_protocol(&self) -> bool {
        self.select_protocol() == self.protocol_name
    }

    /// The topics in the members' subscriptions, or `None` if these cannot be parsed.
    fn read_subscriptions(&self) -> Option<BTreeSet<String>> {
        if !self.is_of_consumers() {
            return None;
        }

        let mut topics = BTreeSet::new();
        let mut previous = Vec::new();
        for member in self.members.values() {
            let own = subscribed_topics(member.protocols.metadata(self.protocol_name()?)?)?;
            // Members usually have the same topics, and a comparison costs less than the insertions.
            if own != previous {
                topics.extend(own.iter().cloned());
                previous = own;
            }
        }
        Some(topics.into_iter().map(String::from).collect())
    }

    /// The member list for the leader's JoinGroup response.
    pub(super) fn members_for_leader(&self) -> Vec<JoinGroupResponseMember<'static>> {
        let protocol = self.protocol_name().unwrap_or_default();
        let member = |member: &Member| JoinGroupResponseMember {
            member_id: member.id.to_string().into(),
            group_instance_id: member.instance.clone().map(Into::into),
            metadata: member.protocols.metadata(protocol).unwrap_or_default().to_vec().into(),
        };
        self.members.values().map(member).collect()
    }
}

/// Parses the topics of a consumer subscription. The version is ignored, because all versions start with the same
/// fields.
fn subscribed_topics(subscription: &[u8]) -> Option<Vec<Str<'_>>> {
    let mut reader = Reader::new(subscription);
    reader.i16().ok()?;
    Some(ConsumerProtocolSubscription::decode(&mut reader, 0).ok()?.topics)
}
