//! The sessions and share partitions of each group. One lock guards the maps. It is taken before a share partition's
//! lock, and is never held for a read or a write, nor for all partitions of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_acl::{Authorized, kind};
use milena_coordinator::share::ShareKey;
use milena_memory::{Exhausted, Lease, Use};
use milena_protocol::messages::describe_log_dirs_response::StoppedShare;
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::partition::Partition;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{HostedShare, ShareContext, ShareGroupConfig, limits, task};

/// The epoch that opens a session.
pub(crate) const INITIAL_EPOCH: i32 = 0;
/// The epoch that closes a session.
pub(crate) const FINAL_EPOCH: i32 = -1;
/// The memory of a session without its names and partitions: its member, its entries and the roots of its group's trees.
const SESSION_BYTES: usize = 1_600;
/// The memory of a partition in a session, in a tree whose nodes are half full.
const PARTITION_BYTES: usize = 2 * size_of::<TopicIdPartition>() + 8;
/// The memory of a loaded share partition without its jobs: its state, its task and the roots of its trees.
const HOSTED_BYTES: usize = 4_096;
/// Limit on a session's partitions that do not exist, so that no client can use up the memory of all sessions with them.
const MAX_UNKNOWN_PARTITIONS: usize = 250;

/// The share partitions that are visited under the lock.
const PAGE: usize = 256;

/// A topic id and a partition index.
pub(crate) type TopicIdPartition = (Uuid, i32);

/// The part of a request that concerns its session.
pub(crate) struct SessionRequest<'r> {
    pub group: Authorized<'r, kind::Group>,
    pub member: &'r str,
    pub epoch: i32,
    pub connection: u64,
}

/// A member for the duration of one session.
pub(crate) struct SessionMember {
    pub(super) group: Arc<str>,
    /// Its address marks the records that this session has acquired, or one that it has replaced.
    pub(super) id: Arc<str>,
    connection: u64,
    is_closed: AtomicBool,
    /// The next fetch begins after this partition, so that none starves.
    pub last_served: Mutex<TopicIdPartition>,
    /// Notified when a share partition of the group may have become acquirable or has failed.
    pub group_changed: Arc<Notify>,
}

impl SessionMember {
    /// Whether the session was closed or replaced. Its fetches then acquire nothing.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn connection_key(&self) -> ConnectionKey {
        (self.connection, Some((Arc::clone(&self.group), Arc::clone(&self.id))))
    }
}

/// A connection with a group and a member. `None` is the lower bound for lookups.
type ConnectionKey = (u64, Option<(Arc<str>, Arc<str>)>);

struct ShareSession {
    member: Arc<SessionMember>,
    next_epoch: i32,
    /// Shared, so that a fetch lists them without the lock.
    partitions: Arc<BTreeSet<TopicIdPartition>>,
}

/// The memory of a session with this many partitions.
fn session_bytes(group: &str, member: &str, partitions: usize) -> usize {
    SESSION_BYTES + group.len() + member.len() + partitions * PARTITION_BYTES
}

/// The memory of a loaded share partition. Waiting records keep it, and its group's name, beyond the last session.
fn hosted_bytes(group: &str) -> usize {
    HOSTED_BYTES + group.len()
}

#[derive(Default)]
struct GroupSessions {
    sessions: BTreeMap<Arc<str>, ShareSession>,
    shares: BTreeMap<TopicIdPartition, Arc<HostedShare>>,
    changed: Arc<Notify>,
}

struct SessionCache {
    groups: BTreeMap<Arc<str>, GroupSessions>,
    by_connection: BTreeMap<ConnectionKey, Arc<SessionMember>>,
    /// The memory of all sessions. Each share partition has its own lease.
    memory: Lease,
    /// The number of closed sessions whose records are still being released. They count towards the limit on sessions.
    closing: usize,
}

impl SessionCache {
    fn new(memory: Lease) -> Self {
        Self { groups: BTreeMap::new(), by_connection: BTreeMap::new(), memory, closing: 0 }
    }

    fn session(&mut self, request: &SessionRequest<'_>) -> Option<&mut ShareSession> {
        self.groups.get_mut(request.group.name())?.sessions.get_mut(request.member)
    }

    /// Checks that there is memory for a request that adds the partitions `new`. One that then cannot be loaded fails alone.
    fn check_memory(&self, request: &SessionRequest<'_>, new: &[TopicIdPartition]) -> Result<(), Exhausted> {
        let group = self.groups.get(request.group.name());
        let mut wanted = new.len() * PARTITION_BYTES;

        if request.epoch == INITIAL_EPOCH {
            let bytes = |partitions| session_bytes(request.group.name(), request.member, partitions);
            let replaced = group.and_then(|group| group.sessions.get(request.member));
            wanted = (wanted + bytes(0)).saturating_sub(replaced.map_or(0, |it| bytes(it.partitions.len())));
        }
        if wanted == 0 { Ok(()) } else { self.memory.share().try_take(wanted).map(drop) }
    }

    /// Opens a session. If it replaces one, the member keeps its records.
    fn open(&mut self, request: &SessionRequest<'_>) {
        let replaced = self.remove(request.group.name(), request.member);
        let entry = self.groups.entry(request.group.name().into());
        let (group_id, group) = (Arc::clone(entry.key()), entry.or_default());
        let member = Arc::new(SessionMember {
            group: group_id,
            id: replaced.map_or_else(|| request.member.into(), |session| Arc::clone(&session.member.id)),
            connection: request.connection,
            is_closed: AtomicBool::new(false),
            last_served: Mutex::new((Uuid::ZERO, -1)),
            group_changed: Arc::clone(&group.changed),
        });
        self.by_connection.insert(member.connection_key(), Arc::clone(&member));
        let session = ShareSession { member, next_epoch: INITIAL_EPOCH, partitions: Arc::default() };
        group.sessions.insert(Arc::clone(&session.member.id), session);
        self.memory.resize(self.memory.bytes() + session_bytes(request.group.name(), request.member, 0));
    }

    fn remove(&mut self, group: &str, member: &str) -> Option<ShareSession> {
        let session = self.groups.get_mut(group)?.sessions.remove(member)?;
        self.by_connection.remove(&session.member.connection_key());
        self.memory.resize(self.memory.bytes() - session_bytes(group, member, session.partitions.len()));
        session.member.is_closed.store(true, Ordering::Release);
        session.member.group_changed.notify_waiters();
        Some(session)
    }

    /// Removes those of a group's share partitions `ids` that are closed or unused, and the group if nothing is left.
    fn evict(&mut self, group_id: &str, ids: &[TopicIdPartition]) {
        let Some(GroupSessions { sessions, shares, .. }) = self.groups.get_mut(group_id) else { return };
        for id in ids {
            if shares.get(id).is_some_and(|share| share.try_unload(sessions.is_empty())) {
                shares.remove(id);
            }
        }
        if sessions.is_empty() && shares.is_empty() {
            self.groups.remove(group_id);
        }
    }
}

/// This broker's share sessions and share partitions.
pub(crate) struct ShareSessions {
    context: Arc<ShareContext>,
    cache: Mutex<SessionCache>,
}

impl milena_api::Guarded for ShareSessions {}

impl ShareSessions {
    pub(crate) fn new(context: ShareContext) -> Arc<Self> {
        let cache = SessionCache::new(context.env.memory(Use::ShareSessions).empty());
        Arc::new(Self { context: Arc::new(context), cache: Mutex::new(cache) })
    }

    pub(crate) fn group_config(&self, group: &Authorized<'_, kind::Group>) -> ShareGroupConfig {
        self.context.group_config(group.name())
    }

    /// Opens or continues a session, and returns its member. After the final epoch the caller [closes](Self::close) it.
    ///
    /// # Errors
    /// SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH or SHARE_SESSION_LIMIT_REACHED. Nothing changes then.
    pub(crate) fn update(
        &self,
        request: &SessionRequest<'_>,
        added: &[TopicIdPartition],
        forgotten: &[TopicIdPartition],
    ) -> Result<Arc<SessionMember>, ErrorCode> {
        let mut cache = self.cache.lock();
        let sessions = (cache.by_connection.len() + cache.closing) as i64;
        let max_sessions = || i64::from(self.context.metadata.config().group_share_max_share_sessions());
        let none = BTreeSet::new();
        let kept = match (cache.session(request), request.epoch) {
            (None, INITIAL_EPOCH) if sessions >= max_sessions() => {
                return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
            }
            (_, INITIAL_EPOCH) => &none,
            (None, _) => return Err(ErrorCode::SHARE_SESSION_NOT_FOUND),
            (Some(session), FINAL_EPOCH) => return Ok(Arc::clone(&session.member)),
            (Some(session), epoch) if epoch == session.next_epoch => &*session.partitions,
            (Some(_), _) => return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH),
        };

        let new: Vec<_> = added.iter().filter(|id| !kept.contains(id)).copied().collect();
        if self.has_too_many_unknown(kept, &new) {
            return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
        }
        if let Err(error) = cache.check_memory(request, &new) {
            self.warn_of_memory(request.group.name(), &error);
            return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
        }

        if request.epoch == INITIAL_EPOCH {
            cache.open(request);
        }
        new.iter().filter_map(|id| cache.groups[request.group.name()].shares.get(id)).for_each(|it| it.request_check());
        let session = cache.session(request).expect("the session was found or opened");
        let partitions = Arc::make_mut(&mut session.partitions);
        partitions.extend(&new);
        let removed = forgotten.iter().filter(|id| request.epoch != INITIAL_EPOCH && partitions.remove(id)).count();
        session.next_epoch = request.epoch.checked_add(1).unwrap_or(1);
        let member = Arc::clone(&session.member);
        let bytes = cache.memory.bytes() + new.len() * PARTITION_BYTES - removed * PARTITION_BYTES;
        cache.memory.resize(bytes);
        Ok(member)
    }

    fn warn_of_memory(&self, group: &str, error: &Exhausted) {
        if self.context.may_warn() {
            tracing::warn!(?group, %error, "a share consumer is refused; raise the memory limit, or use fewer consumers");
        }
    }

    /// The number of partitions in a member's session. It checks no rights, and only serves to estimate a request's cost.
    pub(crate) fn partition_count(&self, group: &str, member: &str) -> usize {
        let cache = self.cache.lock();
        cache.groups.get(group).and_then(|it| it.sessions.get(member)).map_or(0, |session| session.partitions.len())
    }

    fn has_too_many_unknown(&self, kept: &BTreeSet<TopicIdPartition>, new: &[TopicIdPartition]) -> bool {
        let image = self.context.metadata.image();
        let is_unknown =
            |id: &TopicIdPartition| image.topics().get_by_id(id.0).is_none_or(|topic| topic.partition(id.1).is_none());
        new.iter().any(is_unknown)
            && new.iter().chain(kept).filter(|id| is_unknown(id)).nth(MAX_UNKNOWN_PARTITIONS).is_some()
    }

    /// The partitions of a member's session, in the order in which to serve them.
    pub(crate) fn partitions(&self, member: &SessionMember) -> Vec<TopicIdPartition> {
        let cache = self.cache.lock();
        let session = cache.groups.get(&member.group).and_then(|group| group.sessions.get(&member.id));
        let Some(partitions) = session.map(|session| Arc::clone(&session.partitions)) else { return Vec::new() };
        drop(cache);

        let last_served = *member.last_served.lock();
        let mut ids = Vec::from_iter(partitions.iter().copied());
        let served = ids.partition_point(|id| *id <= last_served);
        ids.rotate_left(served);
        ids
    }

    /// The share partition of a member's group, if it is in memory.
    pub(crate) fn get(&self, member: &SessionMember, partition: &Partition) -> Option<Arc<HostedShare>> {
        self.cache.lock().groups.get(&member.group)?.shares.get(&(partition.topic.id, partition.index)).cloned()
    }

    /// The share partition of a member's group. Starts loading it if necessary.
    ///
    /// # Errors
    /// NOT_LEADER_OR_FOLLOWER if the group's last session has just ended. UNKNOWN_SERVER_ERROR, as for a failed load, if
    /// there is no memory for it.
    pub(crate) fn get_or_load(
        self: &Arc<Self>,
        member: &SessionMember,
        partition: &Arc<Partition>,
    ) -> Result<Arc<HostedShare>, ErrorCode> {
        let (id, mut cache) = ((partition.topic.id, partition.index), self.cache.lock());
        let group = cache.groups.get_mut(&member.group).filter(|group| !group.sessions.is_empty());
        let group = group.ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        if let Some(share) = group.shares.get(&id).filter(|share| !share.is_closed()) {
            return Ok(Arc::clone(share));
        }

        let memory = self.context.env.memory(Use::ShareSessions).try_take(hosted_bytes(&member.group));
        let memory = memory.map_err(|error| {
            self.warn_of_memory(&member.group, &error);
            ErrorCode::UNKNOWN_SERVER_ERROR
        })?;
        let key = ShareKey { group: Arc::clone(&member.group), topic: id.0, partition: id.1 };
        let share = HostedShare::new(key, partition, &self.context, &group.changed, memory);
        group.shares.insert(id, Arc::clone(&share));
        let (sessions, served) = (Arc::clone(self), Arc::clone(&share));
        self.context.coordinators.persister().spawn_with(Box::new(move || {
            Box::pin(async move { task::run(&served, &|| sessions.cache.lock().evict(&served.key.group, &[id])).await })
        }));
        Ok(share)
    }

    /// Ends a session and releases the member's records. In a group with many share partitions, a task releases most.
    pub(crate) fn close(self: &Arc<Self>, member: &SessionMember) {
        if let Some(member) = self.remove(member)
            && let Some(last) = self.release_page(&member, Bound::Unbounded)
        {
            self.release_later(member, Bound::Excluded(last));
        }
    }

    /// Ends a session, unless it has ended.
    fn remove(&self, member: &SessionMember) -> Option<Arc<SessionMember>> {
        let mut cache = self.cache.lock();
        let session = if member.is_closed() { None } else { cache.remove(&member.group, &member.id) };
        drop(cache);
        session.map(|session| session.member)
    }

    /// Releases a closed session's records in a task, from the share partition `start` on.
    fn release_later(self: &Arc<Self>, member: Arc<SessionMember>, mut start: Bound<TopicIdPartition>) {
        self.cache.lock().closing += 1;
        let sessions = Arc::clone(self);
        let release_others = async move {
            while let Some(last) = sessions.release_page(&member, start) {
                start = Bound::Excluded(last);
                tokio::task::yield_now().await;
            }
            sessions.cache.lock().closing -= 1;
        };
        self.context.coordinators.persister().spawn_with(Box::new(move || Box::pin(release_others)));
    }

    /// Releases a closed session's records in a page of its group's share partitions, and evicts those that are unused.
    /// Returns the last of them if more may follow.
    fn release_page(&self, member: &SessionMember, start: Bound<TopicIdPartition>) -> Option<TopicIdPartition> {
        let (ids, shares): (Vec<_>, Vec<_>) = self.page(&member.group, start).into_iter().unzip();
        for share in shares {
            share.release_member(&member.id);
        }

        self.cache.lock().evict(&member.group, &ids);
        ids.get(PAGE - 1).copied()
    }

    /// Some of a group's share partitions, from `start` on.
    fn page(&self, group: &str, start: Bound<TopicIdPartition>) -> Vec<(TopicIdPartition, Arc<HostedShare>)> {
        let cache = self.cache.lock();
        let shares = cache.groups.get(group).into_iter().flat_map(|it| it.shares.range((start, Bound::Unbounded)));
        shares.take(PAGE).map(|(id, share)| (*id, Arc::clone(share))).collect()
    }

    /// The share partitions that a limit keeps from taking new records, by group and limit. It visits all, so it is not
    /// for a reactor.
    pub(crate) fn stopped(&self) -> Vec<StoppedShare<'static>> {
        let groups = Vec::from_iter(self.cache.lock().groups.keys().cloned());

        let mut stopped = BTreeMap::new();
        for group in &groups {
            let mut page = self.page(group, Bound::Unbounded);
            while let Some(&(last, _)) = page.last() {
                for (share, stop) in page.iter().filter_map(|(_, share)| Some((share, share.stop()?))) {
                    stopped.entry((group, stop)).or_insert_with(|| limits::report(share, stop)).count += 1;
                }
                page = self.page(group, Bound::Excluded(last));
            }
        }
        stopped.into_values().collect()
    }

    /// Closes the sessions that a connection has opened.
    pub(crate) fn disconnected(self: &Arc<Self>, connection: u64) {
        let keys = (connection, None)..(connection + 1, None);
        let members: Vec<_> = self.cache.lock().by_connection.range(keys).map(|(_, it)| Arc::clone(it)).collect();
        let Some((first, others)) = members.split_first() else { return };
        self.close(first);

        // A client has one session on a connection. Nothing keeps it from opening thousands.
        for member in others.iter().filter_map(|member| self.remove(member)) {
            self.release_later(member, Bound::Unbounded);
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_acl::{Caller, Operation};
    use milena_memory::Budget;

    use super::*;

    #[test]
    fn sessions_open_only_within_their_share_and_return_their_memory() {
        let budget = Budget::new(Some(128 << 20));
        let share = budget.share(Use::ShareSessions);
        let mut cache = SessionCache::new(share.empty());
        let name = "g".repeat(30_000);
        let members = Vec::from_iter((0..100).map(|number| number.to_string()));
        let request = |member| SessionRequest {
            group: Caller::UNRESTRICTED.group(Operation::Read, &name).unwrap(),
            member,
            epoch: INITIAL_EPOCH,
            connection: 0,
        };

        let partitions = Vec::from_iter((0..100_000).map(|index| (Uuid::ONE, index)));
        assert!(cache.check_memory(&request("0"), &partitions[..1000]).is_ok());
        assert!(cache.check_memory(&request("0"), &partitions).is_err());

        for member in &members {
            if cache.check_memory(&request(member), &[]).is_ok() {
                cache.open(&request(member));
            }
        }
        assert!(cache.by_connection.len() < members.len() && share.used() <= share.limit());
        assert!(cache.check_memory(&request("0"), &[]).is_ok(), "a member can replace its session");

        for member in &members {
            cache.remove(&name, member);
        }
        assert_eq!(share.used(), 0);
    }

    #[test]
    fn a_loaded_share_partition_fits_its_lease() {
        fn size_of_result<A, B, R>(_: impl Fn(A, B) -> R) -> usize {
            size_of::<R>()
        }
        // The roots of the trees of the spans, of their index and of the settled records, and the entry in the group.
        let trees = 1_700;

        let bytes = size_of::<HostedShare>() + size_of_result(task::run) + trees;

        assert!(bytes <= HOSTED_BYTES, "{bytes}");
    }
}
