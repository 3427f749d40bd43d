//! The fetcher adds partitions to their brokers' fetch sessions, keeps one fetch in flight per broker, and decodes the
//! responses in order. It has no task: the caller polls it, and all its pending operations run concurrently.

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use milena_protocol::messages::FetchRequest;
use milena_protocol::{ApiKey, Request, Writer};
use milena_rpc::RequestFrame;
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::time::{Instant, Sleep, timeout_at};

use super::config::{ConsumerConfig, IsolationLevel};
use super::group::{GroupProtocol, Identity};
use super::link::{Event, Link, Waiting};
use super::lookup::{self, LookupRequest, LookupResponse};
use super::partitions::{Item, Partition, Partitions, Position, Reset, Slot, State};
use super::range::Decoder;
use super::records::ConsumerRecords;
use super::session::FetchTarget;
use crate::client::Client;
use crate::connections::{Connections, Node};
use crate::error::Error;
use crate::metadata::Topic;
use crate::metrics::ConsumerMetrics;
use crate::producer::GroupMetadata;
use crate::topic_partition::TopicPartition;

/// Last version of Fetch with topic names.
const TOPIC_NAMES: i16 = 12;

/// The metadata or the error for each refreshed topic.
type RefreshedTopics = Vec<(Arc<str>, Result<Arc<Topic>, Error>)>;

/// Fetched data or an error, queued for delivery to the caller.
#[derive(Debug)]
pub(super) struct Queued {
    slot: Slot,
    position_version: u32,
    item: Item,
}

pub(super) struct Fetcher {
    pub(super) client: Client,
    pub(super) config: Arc<ConsumerConfig>,
    pub(super) partitions: Partitions,
    /// The member's identity, while the consumer is in a group.
    pub(super) member: Option<Identity>,
    connections: Connections,
    pub(super) links: FxHashMap<i32, Link>,
    queue: VecDeque<Queued>,
    /// Bytes in the queue.
    queued: usize,
    decoder: Decoder,
    pub(super) metrics: ConsumerMetrics,
    /// See [`Consumer::take_missed`](super::Consumer::take_missed).
    pub(super) missed: BTreeMap<TopicPartition, i64>,
    /// Partitions that need a position lookup, and the lookups in flight.
    pending_lookups: Vec<Slot>,
    lookups: Vec<Waiting<Vec<LookupResponse>>>,
    /// Topics that need a metadata refresh, and the refresh in flight.
    pub(super) stale: FxHashSet<Arc<str>>,
    refreshing: Option<Waiting<RefreshedTopics>>,
    refresh_failures: u32,
    refresh_not_before: Option<Instant>,
    /// When the next periodic metadata refresh is due.
    refresh_at: Instant,
    /// Partitions in retry backoff.
    backing_off: FxHashSet<Slot>,
    timer: Pin<Box<Sleep>>,
}

impl Fetcher {
    pub(super) fn new(client: Client, config: Arc<ConsumerConfig>) -> Self {
        let decoder = Decoder::new(config.check_crcs, config.max_records, config.decompressed_bytes);
        let max_age = client.config().metadata_max_age;
        let metrics = ConsumerMetrics::new(&client.config().client_id);
        Self {
            connections: client.dedicated_connections(),
            client,
            config,
            partitions: Partitions::default(),
            member: None,
            links: FxHashMap::default(),
            queue: VecDeque::new(),
            queued: 0,
            decoder,
            metrics,
            missed: BTreeMap::new(),
            pending_lookups: Vec::new(),
            lookups: Vec::new(),
            stale: FxHashSet::default(),
            refreshing: None,
            refresh_failures: 0,
            refresh_not_before: None,
            refresh_at: Instant::now() + max_age,
            backing_off: FxHashSet::default(),
            timer: Box::pin(tokio::time::sleep(max_age)),
        }
    }

    /// The identity to send in OffsetFetch. A classic group needs no member identity for it.
    fn name(&self) -> GroupMetadata {
        let member = self.member.as_ref().filter(|_| self.config.membership.protocol == GroupProtocol::Consumer);
        let non_member = || GroupMetadata::of(self.config.group.as_deref().unwrap_or_default());
        member.map_or_else(non_member, Identity::metadata)
    }

    /// Polls for the next records or error. Nothing is lost if the caller stops polling.
    pub(super) fn poll_records(&mut self, cx: &mut Context<'_>) -> Poll<Result<ConsumerRecords, Error>> {
        loop {
            if let Some(records) = self.take() {
                // The prefetch buffer may have space for another fetch now.
                self.drive(cx);
                return Poll::Ready(records);
            }
            if !self.drive(cx) {
                return Poll::Pending;
            }
        }
    }

    /// Handles completed requests and starts new ones. Returns whether any completed.
    pub(super) fn drive(&mut self, cx: &mut Context<'_>) -> bool {
        let mut any = false;
        loop {
            let now = Instant::now();
            let mut arrived = self.poll_refresh(cx, now);
            arrived |= self.poll_lookups(cx, now);
            arrived |= self.poll_links(cx, now);
            self.handle_timers(now);
            self.route_all(now);
            any |= arrived;
            // A lookup may mark a topic as stale, so it runs before the refresh.
            let began = self.look_up(now) | self.refresh(now) | self.send(now) | self.check_overdue(now);
            let settled = !arrived && !began && !self.partitions.has_dirty();
            if settled && self.set_timer(cx, now) {
                return any;
            }
        }
    }

    /// Takes the next records or error from the queue.
    fn take(&mut self) -> Option<Result<ConsumerRecords, Error>> {
        loop {
            let Queued { slot, position_version, item } = self.queue.front_mut()?;
            let (slot, position_version) = (*slot, *position_version);
            let before = item.len();
            let partition = self.partitions.get(slot);
            if !self.partitions.current(slot, position_version) {
                self.pop();
                continue;
            }
            if partition.paused {
                let item = self.pop();
                self.partitions.note(slot).held.extend(item);
                continue;
            }
            let Item::Range(range) = item else {
                let Some(item) = self.pop() else { continue };
                match self.halted(slot, item) {
                    Some(error) => return Some(Err(error)),
                    None => continue,
                }
            };
            match range.next(partition.position.offset, &mut self.decoder) {
                Ok(Some(chunk)) => {
                    let bytes = before - range.len();
                    self.queued -= bytes;
                    let name = partition.name.clone();
                    self.partitions.advance(slot, chunk.end);
                    self.metrics.bytes_consumed_total.increment(bytes as u64);
                    self.metrics.records_consumed_total.increment(chunk.index.len() as u64);
                    self.record_lag(slot);
                    if !chunk.index.is_empty() {
                        return Some(Ok(self.decoder.finish(chunk, name)));
                    }
                    self.decoder.recycle(Some(chunk));
                }
                Ok(None) => drop(self.pop()),
                Err(corruption) => {
                    self.pop();
                    return Some(Err(self.fail_now(slot, corruption.into(), State::Ready)));
                }
            }
        }
    }

    /// The distance from a partition's position to the end offset in the last fetch response.
    pub(super) fn lag(&self, slot: Slot) -> Option<i64> {
        let partition = self.partitions.get(slot);
        let ends = partition.ends.filter(|_| partition.is_positioned())?;
        let end = match self.config.isolation {
            IsolationLevel::ReadCommitted => ends.last_stable,
            IsolationLevel::ReadUncommitted => ends.high_watermark,
        };
        Some(end.saturating_sub(partition.position.offset).max(0))
    }

    fn record_lag(&mut self, slot: Slot) {
        let Some(lag) = self.lag(slot) else { return };
        let id = &self.client.config().client_id;
        let Partition { name, lag: shown, .. } = self.partitions.note(slot);
        shown.get_or_insert_with(|| crate::metrics::Lag::new(id, name)).set(lag);
    }

    fn pop(&mut self) -> Option<Item> {
        let item = self.queue.pop_front()?.item;
        self.queued -= item.len();
        Some(item)
    }

    /// Handles a partition error that has reached the front of the queue.
    fn halted(&mut self, slot: Slot, item: Item) -> Option<Error> {
        match item {
            Item::Range(_) => None,
            Item::Failed(error, then) => Some(self.fail_now(slot, error, then)),
            Item::OutOfRange => {
                let position = self.partitions.get(slot).position;
                let Some(reset) = self.config.reset(self.client.environment().now_ms()) else {
                    let code = milena_protocol::ErrorCode::OFFSET_OUT_OF_RANGE;
                    return Some(self.fail_now(slot, code.into(), State::Ready));
                };
                let reset = if self.config.offset_reset.is_none() { Reset::After(position.offset) } else { reset };
                let name = &self.partitions.get(slot).name;
                tracing::info!(partition = %name, offset = position.offset, ?reset, "offset out of range");
                self.partitions.reset(slot, reset);
                None
            }
        }
    }

    /// Builds the error for the caller, and retries the partition after a backoff.
    fn fail_now(&mut self, slot: Slot, error: Error, then: State) -> Error {
        let position = self.partitions.get(slot).position;
        self.partitions.seek(slot, then, position);
        self.back_off(slot, Instant::now());
        let partition = self.partitions.get(slot).name.clone();
        let offset = (position.offset >= 0).then_some(position.offset);
        Error::Partition { partition, offset, cause: Box::new(error) }
    }

    /// Queues a non-retriable error behind the partition's buffered records.
    pub(super) fn fail(&mut self, slot: Slot, error: Error) {
        let then = self.partitions.get(slot).state;
        self.halt(slot, Item::Failed(error, then));
    }

    /// Queues `item`, and stops requests for the partition until it is dequeued.
    pub(super) fn halt(&mut self, slot: Slot, item: Item) {
        self.partitions.change(slot).state = State::Halted;
        self.push(slot, item);
    }

    pub(super) fn push(&mut self, slot: Slot, item: Item) {
        let position_version = self.partitions.get(slot).position_version;
        self.queued += item.len();
        self.queue.push_back(Queued { slot, position_version, item });
    }

    /// Resumes a partition, and puts its held items at the front of the queue.
    pub(super) fn resume(&mut self, slot: Slot) {
        let partition = self.partitions.change(slot);
        partition.paused = false;
        let position_version = partition.position_version;
        for item in std::mem::take(&mut partition.held).into_iter().rev() {
            self.queued += item.len();
            self.queue.push_front(Queued { slot, position_version, item });
        }
    }

    /// Delays the partition's next request by the retry backoff.
    pub(super) fn back_off(&mut self, slot: Slot, now: Instant) {
        let partition = self.partitions.change(slot);
        partition.failures += 1;
        partition.not_before = Some(now + self.client.retry_delay(partition.failures));
    }

    fn poll_links(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let mut events = Vec::new();
        for (broker, link) in &mut self.links {
            while let Poll::Ready(event) = link.poll(cx) {
                events.push((*broker, event));
            }
        }
        let arrived = !events.is_empty();
        for (broker, event) in events {
            match event {
                Event::Connected | Event::Overdue => {}
                Event::Abandoned(error) => {
                    self.connections.release(|node| node == Node::Broker(broker));
                    self.lost(broker, &error, now);
                }
                Event::NotConnected(error) => self.lost(broker, &error, now),
                Event::Completed(Ok(frame), version) => self.completed(broker, &frame, version, now),
                Event::Completed(Err(error), _) => self.lost(broker, &error, now),
            }
        }
        arrived
    }

    fn poll_refresh(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let Some(refreshing) = &mut self.refreshing else { return false };
        let Poll::Ready(refreshed) = refreshing.as_mut().poll(cx) else { return false };
        self.refreshing = None;
        self.refresh_at = now + self.client.config().metadata_max_age;
        let mut failed = false;
        for (name, topic) in refreshed {
            let Err(error) = topic else { continue };
            tracing::debug!(topic = &*name, %error, "metadata refresh failed");
            failed = true;
            if error.is_retriable() {
                self.stale.insert(name);
                continue;
            }
            let of_topic = |(slot, partition): (Slot, &Partition)| {
                (partition.name.topic == name && partition.state != State::Halted).then_some(slot)
            };
            let slots: Vec<Slot> = self.partitions.assigned().filter_map(of_topic).collect();
            for slot in slots {
                self.fail(slot, error.clone());
            }
        }
        self.refresh_failures = if failed { self.refresh_failures + 1 } else { 0 };
        self.refresh_not_before = failed.then(|| now + self.client.retry_delay(self.refresh_failures));
        self.partitions.change_all();
        true
    }

    /// Starts a metadata refresh for stale topics. Returns whether it started one.
    fn refresh(&mut self, now: Instant) -> bool {
        let may_try = self.refresh_not_before.is_none_or(|not_before| not_before <= now);
        if self.stale.is_empty() || self.refreshing.is_some() || !may_try {
            return false;
        }
        let names = std::mem::take(&mut self.stale);
        let (client, create) = (self.client.clone(), self.config.create_topics);
        self.refreshing = Some(Box::pin(async move {
            let mut refreshed = Vec::with_capacity(names.len());
            for name in names {
                let topic = client.topic(&name, create).await;
                refreshed.push((name, topic));
            }
            refreshed
        }));
        true
    }

    fn poll_lookups(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let mut arrived = Vec::new();
        self.lookups.retain_mut(|lookup| match lookup.as_mut().poll(cx) {
            Poll::Ready(responses) => {
                arrived.extend(responses);
                false
            }
            Poll::Pending => true,
        });
        let any = !arrived.is_empty();
        for response in arrived {
            if self.partitions.current(response.slot, response.position_version) {
                self.looked_up(response, now);
            }
        }
        any
    }

    /// Starts lookups for unknown positions. Returns whether it started any.
    fn look_up(&mut self, now: Instant) -> bool {
        let mut lookup_requests = Vec::new();
        for slot in std::mem::take(&mut self.pending_lookups) {
            if let Some(lookup_request) = self.lookup_request(slot, now) {
                self.partitions.note(slot).lookup_in_flight = true;
                lookup_requests.push(lookup_request);
            }
        }
        let any = !lookup_requests.is_empty();
        self.lookups.extend(lookup::begin(&self.client, &self.config, &self.name(), lookup_requests));
        any
    }

    /// The lookup that a partition needs, or `None` if it cannot be sent now.
    fn lookup_request(&mut self, slot: Slot, now: Instant) -> Option<LookupRequest> {
        let partition = self.partitions.get(slot);
        let (state, name, position_version) = (partition.state, partition.name.clone(), partition.position_version);
        if partition.lookup_in_flight || !partition.assigned {
            return None;
        }
        let mut lookup_request =
            LookupRequest { slot, position_version, name, state, position: partition.fetch, leader: None };
        if state == State::New && self.config.group.is_some() {
            return Some(lookup_request);
        }
        let (topic, leader, leader_epoch) = self.leader(slot, now)?;
        drop(topic);
        lookup_request.leader = Some((leader, leader_epoch));
        if state == State::New {
            let Some(reset) = self.config.reset(self.client.environment().now_ms()) else {
                self.fail(slot, Error::NoOffset);
                return None;
            };
            self.partitions.note(slot).state = State::Reset(reset);
            lookup_request.state = State::Reset(reset);
        }
        Some(lookup_request)
    }

    /// Returns a partition's topic, leader and leader epoch. Schedules a metadata refresh if the leader is unknown.
    fn leader(&mut self, slot: Slot, now: Instant) -> Option<(Arc<Topic>, i32, i32)> {
        let name = self.partitions.get(slot).name.clone();
        let Some(topic) = self.client.known().topic(&name.topic).cloned() else {
            self.stale.insert(name.topic);
            return None;
        };
        if topic.is_expired() {
            self.stale.insert(Arc::clone(&name.topic));
        }
        let Some((leader, known)) = topic.partition(name.partition).and_then(|known| Some((known.leader?, known)))
        else {
            topic.expire();
            self.back_off(slot, now);
            return None;
        };
        let leader_epoch = known.leader_epoch;
        Some((topic, leader, leader_epoch))
    }

    /// Moves dirty partitions into the right fetch sessions.
    fn route_all(&mut self, now: Instant) {
        for slot in self.partitions.take_dirty() {
            let route = self.route(slot, now);
            let partition = self.partitions.note(slot);
            let (before, at) = (partition.at, route.as_ref().map(|(broker, _)| *broker));
            partition.at = at;
            if let Some(link) =
                before.filter(|before| Some(*before) != at).and_then(|broker| self.links.get_mut(&broker))
            {
                link.session.remove(slot);
            }
            if let Some((broker, target)) = route {
                self.links.entry(broker).or_default().session.set(slot, target);
            }
        }
    }

    /// The broker to fetch a partition from, and the fetch parameters.
    fn route(&mut self, slot: Slot, now: Instant) -> Option<(i32, FetchTarget)> {
        let partition = self.partitions.get(slot);
        if !partition.assigned || partition.state == State::Halted {
            return None;
        }
        if partition.not_before.is_some_and(|not_before| not_before > now) {
            self.backing_off.insert(slot);
            return None;
        }
        if partition.state != State::Ready {
            self.pending_lookups.push(slot);
            return None;
        }
        if partition.paused {
            return None;
        }
        let (topic, leader, leader_epoch) = self.leader(slot, now)?;
        let known = self.client.known();
        let partition = self.partitions.note(slot);
        partition.note_topic(topic.id);
        if leader_epoch > partition.leader_epoch && partition.fetch.leader_epoch.is_some() {
            partition.state = State::Validate;
            self.pending_lookups.push(slot);
            return None;
        }
        partition.leader_epoch = leader_epoch;
        let replica = partition.replica.filter(|(id, until)| *until > now && known.broker(*id).is_some());
        let (offset, position_version) = (partition.fetch.offset, partition.position_version);
        let number = partition.name.partition;
        let target = FetchTarget { topic, partition: number, offset, leader_epoch, position_version };
        Some((replica.map_or(leader, |(id, _)| id), target))
    }

    /// Sends a fetch to each idle broker, unless the prefetch buffer is full. Returns whether it started any.
    fn send(&mut self, now: Instant) -> bool {
        if self.queued >= self.config.prefetch_bytes {
            return false;
        }
        let mut began = false;
        let (client, own, config) = (&self.client, &self.connections, &self.config);
        for (broker, link) in &mut self.links {
            if !link.is_idle(now) || !link.session.is_requested() {
                continue;
            }
            began = true;
            if let Some(connection) = link.connection(client, own, *broker) {
                let last = if link.session.has_ids() { i16::MAX } else { TOPIC_NAMES };
                let response = match connection.versions().highest(ApiKey::FETCH, &(0..=last)) {
                    Ok(version) => encode(link, &connection, config, version).map(|frame| (frame, version)),
                    Err(error) => Err(error),
                };
                let timeout = client.config().request_timeout + config.max_wait;
                match response {
                    Ok(((frame, correlation), version)) => {
                        let sent = connection.exchange_frame(frame, correlation, timeout, true);
                        link.send(sent, version);
                    }
                    Err(error) => link.send(async move { Err(error) }, 0),
                }
                link.watchdog.start(now, config.max_wait);
            } else {
                link.watchdog.start(now, Duration::ZERO);
            }
        }
        began
    }

    /// Marks partitions dirty when their backoff ends, and topics stale after the metadata max age.
    fn handle_timers(&mut self, now: Instant) {
        let partitions = &mut self.partitions;
        self.backing_off.retain(|slot| {
            let due = partitions.get(*slot).not_before.is_none_or(|not_before| not_before <= now);
            if due {
                partitions.change(*slot);
            }
            !due
        });
        if self.refresh_at <= now {
            self.refresh_at = now + self.client.config().metadata_max_age;
            self.stale.extend(self.partitions.assigned().map(|(_, partition)| Arc::clone(&partition.name.topic)));
        }
    }

    /// Arms the timer for the next deadline. Returns `false` if that has already passed.
    fn set_timer(&mut self, cx: &mut Context<'_>, now: Instant) -> bool {
        let partitions = self.backing_off.iter().filter_map(|slot| self.partitions.get(*slot).not_before);
        let links =
            self.links.values().filter_map(|link| link.not_before.filter(|at| *at > now).or(link.watchdog.due()));
        let refreshing = self.refresh_not_before.filter(|at| *at > now && !self.stale.is_empty());
        let due = partitions.chain(links).chain(refreshing).fold(self.refresh_at, Instant::min);
        if self.timer.deadline() != due {
            self.timer.as_mut().reset(due);
        }
        self.timer.as_mut().poll(cx).is_pending()
    }

    /// Takes the queued error of a partition that has no position yet.
    fn failure(&mut self, slot: Slot) -> Option<Error> {
        let partition = self.partitions.get(slot);
        let position_version = partition.position_version;
        if partition.position.offset >= 0 {
            return None;
        }
        let queued = self.queue.iter().position(|queued| {
            queued.slot == slot
                && queued.position_version == position_version
                && matches!(queued.item, Item::Failed(..))
        });
        // An error that was dequeued while the partition was paused is in `held`.
        let held = partition.held.iter().position(|item| matches!(item, Item::Failed(..)));
        let item = match queued {
            Some(route) => self.queue.remove(route).map(|queued| queued.item),
            None => self.partitions.note(slot).held.remove(held?),
        };
        match item? {
            Item::Failed(error, then) => Some(self.fail_now(slot, error, then)),
            _ => None,
        }
    }

    /// Polls until the position of an assigned partition is known.
    pub(super) fn poll_position(&mut self, slot: Slot, cx: &mut Context<'_>) -> Poll<Result<Position, Error>> {
        loop {
            let partition = self.partitions.get(slot);
            let position = partition.position;
            if partition.is_positioned() {
                return Poll::Ready(Ok(position));
            }
            if partition.state == State::Halted {
                return Poll::Ready(self.failure(slot).map_or(Ok(position), Err));
            }
            if !self.drive(cx) {
                return Poll::Pending;
            }
        }
    }

    /// Closes the fetch sessions (best effort, until the deadline) and then the connections.
    pub(super) async fn close(mut self, until: Instant) {
        let timeout = until.saturating_duration_since(Instant::now());
        let mut ends = Vec::new();
        for link in self.links.values_mut() {
            if let Some(request) = link.session.end()
                && let Some(connection) = link.open().cloned()
                && let Ok(version) = connection.versions().highest(ApiKey::FETCH, &(0..=i16::MAX))
            {
                ends.push(async move { connection.send(&request, version, timeout).await?.await });
            }
        }
        // In-flight fetches are not awaited, but the broker responds to them first.
        for end in ends {
            let _ = timeout_at(until, end).await;
        }
        let connections = self.connections.clone();
        drop(self);
        connections.close(until.saturating_duration_since(Instant::now())).await;
    }
}

/// Encodes the next fetch request. Returns its frame and correlation id.
fn encode(
    link: &mut Link,
    connection: &crate::connection::Connection,
    config: &ConsumerConfig,
    version: i16,
) -> Result<(RequestFrame, i32), Error> {
    let correlation = connection.next_correlation_id();
    let encoded = link.session.request(version, config.partition_bytes, |request| {
        let request = FetchRequest {
            max_wait_ms: i32::try_from(config.max_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: config.min_bytes,
            max_bytes: config.max_bytes,
            isolation_level: config.isolation.code(),
            rack_id: config.rack.as_str().into(),
            ..request
        };
        let mut writer = Writer::new();
        request.encode_request(&mut writer, correlation, Some(connection.client_id()), version)?;
        Ok(RequestFrame { bytes: writer.into_bytes(), gaps: Vec::new(), max_response: None })
    });
    encoded.map(|frame| (frame, correlation))
}
