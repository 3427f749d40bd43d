//! The sessions and share partitions of each group. One lock guards the maps. It is taken before a share partition's
//! lock, and is never held for a read or a write, nor for all partitions of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_acl::{Authorized, kind};
use milena_coordinator::share::ShareKey;
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::partition::Partition;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{HostedShare, ShareContext, ShareGroupConfig, task};

/// The epoch that opens a session.
pub(crate) const INITIAL_EPOCH: i32 = 0;
/// The epoch that closes a session.
pub(crate) const FINAL_EPOCH: i32 = -1;
/// Limit on the partitions of all sessions together.
const MAX_SESSION_PARTITIONS: usize = 1_000_000;
/// Limit on a session's partitions that do not exist, so that no client can use up the limit of all sessions with them.
const MAX_UNKNOWN_PARTITIONS: usize = 250;

/// The share partitions that one step of closing a session visits.
const CLOSE_PAGE: usize = 256;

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

#[derive(Default)]
struct GroupSessions {
    sessions: BTreeMap<Arc<str>, ShareSession>,
    shares: BTreeMap<TopicIdPartition, Arc<HostedShare>>,
    changed: Arc<Notify>,
}

#[derive(Default)]
struct SessionCache {
    groups: BTreeMap<Arc<str>, GroupSessions>,
    by_connection: BTreeMap<ConnectionKey, Arc<SessionMember>>,
    /// The number of partitions in all sessions.
    partitions: usize,
    /// The number of closed sessions whose records are still being released. They count towards the limit on sessions.
    closing: usize,
}

impl SessionCache {
    fn session(&mut self, request: &SessionRequest<'_>) -> Option<&mut ShareSession> {
        self.groups.get_mut(request.group.name())?.sessions.get_mut(request.member)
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
    }

    fn remove(&mut self, group: &str, member: &str) -> Option<ShareSession> {
        let session = self.groups.get_mut(group)?.sessions.remove(member)?;
        self.by_connection.remove(&session.member.connection_key());
        self.partitions -= session.partitions.len();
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
        Arc::new(Self { context: Arc::new(context), cache: Mutex::default() })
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
        let (sessions, free) =
            ((cache.by_connection.len() + cache.closing) as i64, MAX_SESSION_PARTITIONS - cache.partitions);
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
        if new.len() > free || self.has_too_many_unknown(kept, &new) {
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
        cache.partitions = cache.partitions + new.len() - removed;
        Ok(member)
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
    /// NOT_LEADER_OR_FOLLOWER if the group's last session has just ended.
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
        let key = ShareKey { group: Arc::clone(&member.group), topic: id.0, partition: id.1 };
        let share = HostedShare::new(key, partition, &self.context, &group.changed);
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
        let cache = self.cache.lock();
        let page = cache.groups.get(&member.group)?.shares.range((start, Bound::Unbounded)).take(CLOSE_PAGE);
        let (ids, shares): (Vec<_>, Vec<_>) = page.map(|(id, share)| (*id, Arc::clone(share))).unzip();
        drop(cache);

        for share in shares {
            share.release_member(&member.id);
        }

        self.cache.lock().evict(&member.group, &ids);
        ids.get(CLOSE_PAGE - 1).copied()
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
