//! Applies fetch and lookup responses to the consumer's partitions.

use bytes::Bytes;
use milena_protocol::messages::fetch_response::PartitionData;
use milena_protocol::messages::{FetchRequest, FetchResponse};
use milena_protocol::{ErrorCode, Records};
use std::sync::Arc;
use tokio::time::Instant;

use super::config::IsolationLevel;
use super::fetcher::Fetcher;
use super::lookup::{Found, LookupResponse};
use super::partitions::{Item, LogEnds, Position, Reset, Slot, State};
use super::range::Range;
use crate::call::Target;
use crate::client::Role;
use crate::connection::decode;
use crate::error::Error;
use crate::metadata::{Broker, LeaderHint};
use crate::metrics::ms;

/// Errors about the group member rather than the partition.
const MEMBERSHIP_ERRORS: [ErrorCode; 3] =
    [ErrorCode::STALE_MEMBER_EPOCH, ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::ILLEGAL_GENERATION];

impl Fetcher {
    /// Handles an unreachable broker or a lost connection.
    pub(super) fn lost(&mut self, broker: i32, error: &Error, now: Instant) {
        tracing::debug!(broker, %error, "fetch failed");
        self.client.handle_error(Target::Broker(broker), error);
        let Some(link) = self.links.get_mut(&broker) else { return };
        link.session.failed();
        link.failures += 1;
        link.not_before = Some(now + self.client.retry_delay(link.failures));
        let fatal = !error.is_retriable_at_new_leader();
        // Scan all partitions, because a broker that was never reached has no session.
        let at_broker = self.partitions.assigned().filter(|(_, partition)| partition.at == Some(broker));
        let slots: Vec<Slot> = at_broker.map(|(slot, _)| slot).collect();
        for slot in slots {
            if fatal {
                self.fail(slot, error.clone());
            } else {
                self.reroute(slot);
            }
        }
    }

    /// Asks the cluster about the brokers that are overdue. Returns whether there are any.
    pub(super) fn check_overdue(&mut self, now: Instant) -> bool {
        let mut any = false;
        for (broker, link) in self.links.iter_mut().filter(|(_, link)| link.watchdog.is_due(now)) {
            let partitions = self.partitions.assigned().map(|(_, partition)| partition);
            // A preferred replica is left only when it has left the cluster.
            let led = partitions.filter(|partition| {
                partition.at == Some(*broker) && partition.replica.is_none_or(|(id, _)| id != *broker)
            });
            let role = Role::LeaderOfAll(led.map(|partition| partition.name.clone()).collect());
            link.watchdog.check(&self.client, *broker, role, now);
            any = true;
        }
        any
    }

    /// Clears the preferred replica and refreshes metadata, because the partition may have moved.
    fn reroute(&mut self, slot: Slot) {
        let partition = self.partitions.change(slot);
        partition.replica = None;
        let topic = Arc::clone(&partition.name.topic);
        if let Some(known) = self.client.known().topic(&topic) {
            known.expire();
        }
        self.stale.insert(topic);
    }

    /// Handles a fetch response.
    pub(super) fn completed(&mut self, broker: i32, frame: &Bytes, version: i16, now: Instant) {
        let response = match decode::<FetchRequest<'_>>(frame, version) {
            Ok(response) => response,
            Err(error) => return self.lost(broker, &error, now),
        };
        let Some(link) = self.links.get_mut(&broker) else { return };
        self.metrics.fetch_total.increment(1);
        self.metrics.fetch_size.record(frame.len() as f64);
        let throttled = link.open().and_then(|connection| connection.throttle().record(&response));
        link.not_before = throttled.map(|wait| now + wait);
        if let Some(wait) = throttled {
            self.metrics.fetch_throttle_time_ms.record(ms(wait));
        }
        if let Err(code) = link.session.completed(&response) {
            return self.session_lost(broker, code, now);
        }
        link.failures = 0;
        let (mut hinted, mut hints) = (Vec::new(), Vec::new());
        for topic in &response.responses {
            for data in &topic.partitions {
                let Some(link) = self.links.get(&broker) else { return };
                let Some(slot) = link.session.slot(&topic.topic, topic.topic_id, data.partition_index) else {
                    continue;
                };
                let Some(sent) = link.session.sent(slot) else { continue };
                let (position_version, offset) = (sent.position_version, sent.offset);
                if !self.partitions.current(slot, position_version) || self.partitions.get(slot).state != State::Ready {
                    continue;
                }
                let code = ErrorCode(data.error_code);
                let (leader, epoch) = (data.current_leader.leader_id, data.current_leader.leader_epoch);
                if matches!(code, ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH)
                    && let Some(hint) = LeaderHint::new(&sent.topic, sent.partition, leader, epoch)
                {
                    hinted.push(slot);
                    hints.push(hint);
                }
                match code {
                    ErrorCode::NONE => self.handle_partition_data(slot, broker, frame, data, now),
                    code => self.handle_partition_error(slot, offset, code, now),
                }
            }
        }
        if !hints.is_empty() {
            self.follow_leader_hints(&hinted, &hints, &response);
        }
    }

    /// Fetches rejected partitions from their new leaders, without backoff (KIP-951).
    fn follow_leader_hints(&mut self, slots: &[Slot], hints: &[LeaderHint], response: &FetchResponse<'_>) {
        let endpoints = response.node_endpoints.iter();
        let endpoints: Vec<_> =
            endpoints.map(|node| Broker::new(node.node_id, &node.host, node.port, node.rack.as_deref())).collect();
        self.client.apply_leader_hints(hints, &endpoints);
        for slot in slots {
            self.partitions.change(*slot).not_before = None;
        }
    }

    /// Handles a top-level fetch error. The next fetch starts a new session.
    fn session_lost(&mut self, broker: i32, code: ErrorCode, now: Instant) {
        tracing::debug!(broker, code = code.name(), "the fetch session was closed");
        let Some(link) = self.links.get_mut(&broker) else { return };
        link.failures += 1;
        let session_errors = [ErrorCode::FETCH_SESSION_ID_NOT_FOUND, ErrorCode::INVALID_FETCH_SESSION_EPOCH];
        if session_errors.contains(&code) && link.failures == 1 {
            return;
        }
        if !session_errors.contains(&code) {
            return self.lost(broker, &code.into(), now);
        }
        link.not_before = Some(now + self.client.retry_delay(link.failures));
    }

    /// Handles one partition's data in a fetch response.
    fn handle_partition_data(
        &mut self,
        slot: Slot,
        broker: i32,
        frame: &Bytes,
        data: &PartitionData<'_>,
        now: Instant,
    ) {
        if data.preferred_read_replica >= 0 && data.preferred_read_replica != broker {
            let until = now + self.client.config().metadata_max_age;
            self.partitions.change(slot).replica = Some((data.preferred_read_replica, until));
        }
        let partition = self.partitions.note(slot);
        let ends = LogEnds { high_watermark: data.high_watermark, last_stable: data.last_stable_offset };
        (partition.ends, partition.failures, partition.not_before) = (Some(ends), 0, None);
        let fetched = partition.fetch.offset;
        let Some(bytes) = data.records.as_ref().map(Records::bytes).filter(|bytes| !bytes.is_empty()) else { return };
        let aborted = (self.config.isolation == IsolationLevel::ReadCommitted)
            .then(|| data.aborted_transactions.as_deref().unwrap_or_default());
        match Range::new(frame.slice_ref(bytes), aborted) {
            Ok(Some((range, end))) if end.offset > fetched => {
                let leader_epoch = (end.leader_epoch >= 0).then_some(end.leader_epoch);
                self.partitions.change(slot).fetch = Position { offset: end.offset, leader_epoch };
                self.push(slot, Item::Range(range));
            }
            // The response has no records at or after the fetch offset.
            Ok(_) => self.back_off(slot, now),
            Err(corruption) => self.fail(slot, corruption.into()),
        }
    }

    /// Handles a partition error in a fetch response.
    fn handle_partition_error(&mut self, slot: Slot, offset: i64, code: ErrorCode, now: Instant) {
        let partition = self.partitions.note(slot);
        tracing::debug!(partition = %partition.name, offset, code = code.name(), "partition fetch failed");
        match code {
            // The replica may be lagging, so ask the leader. Back off first, because the leader may redirect to the
            // same replica.
            ErrorCode::OFFSET_OUT_OF_RANGE if partition.replica.take().is_some() => self.back_off(slot, now),
            ErrorCode::OFFSET_OUT_OF_RANGE if partition.fetch.offset == offset => self.halt(slot, Item::OutOfRange),
            ErrorCode::OFFSET_OUT_OF_RANGE => {}
            ErrorCode::CORRUPT_MESSAGE => self.fail(slot, code.into()),
            // The broker's metadata will catch up, so a refresh would not help.
            ErrorCode::UNKNOWN_LEADER_EPOCH | ErrorCode::UNKNOWN_SERVER_ERROR => self.back_off(slot, now),
            code if code.is_retriable() => {
                self.reroute(slot);
                self.back_off(slot, now);
            }
            code => self.fail(slot, code.into()),
        }
    }

    /// Handles the result of a position lookup.
    pub(super) fn looked_up(&mut self, response: LookupResponse, now: Instant) {
        let LookupResponse { slot, found, .. } = response;
        let partition = self.partitions.change(slot);
        partition.lookup_in_flight = false;
        let state = partition.state;
        let found = match found {
            Ok(found) => found,
            // Like Kafka's client, retry `UNKNOWN_SERVER_ERROR` too.
            Err(error)
                if error.is_retriable_at_new_leader() || error.code() == Some(ErrorCode::UNKNOWN_SERVER_ERROR) =>
            {
                tracing::debug!(partition = %partition.name, %error, "its position is not known yet");
                self.reroute(slot);
                return self.back_off(slot, now);
            }
            // The member's epoch has changed or it has left the group. The member's task handles that.
            Err(error) if error.code().is_some_and(|code| MEMBERSHIP_ERRORS.contains(&code)) => {
                return self.back_off(slot, now);
            }
            Err(error) => return self.fail(slot, error),
        };
        partition.failures = 0;
        match found {
            Found::OtherPartitions => partition.state = State::Reset(Reset::Earliest),
            Found::Committed(Some(position)) | Found::Offset(Some(position)) => match state {
                State::Reset(Reset::After(offset)) => self.go_on(slot, offset, position),
                _ => self.begin_at(slot, position),
            },
            Found::Committed(None) => match self.config.reset(self.client.environment().now_ms()) {
                Some(reset) => partition.state = State::Reset(reset),
                None => self.fail(slot, Error::NoOffset),
            },
            // No record has this timestamp or a later one.
            Found::Offset(None) => partition.state = State::Reset(Reset::Latest),
            Found::EpochEnd { leader_epoch, end } if state == State::Validate => {
                self.validated(slot, leader_epoch, end)
            }
            Found::EpochEnd { .. } => {}
        }
    }

    /// Goes on after a fetch at `offset` was out of range, in a log that begins at `start`.
    fn go_on(&mut self, slot: Slot, offset: i64, start: Position) {
        let partition = self.partitions.change(slot);
        let missed = start.offset - offset;
        if missed > 0 {
            tracing::warn!(partition = %partition.name, offset, missed, "offsets were deleted before they were read");
            *self.missed.entry(partition.name.clone()).or_default() += missed;
        } else {
            // The log was replaced or shortened, so any of its records may be unread.
            tracing::warn!(partition = %partition.name, offset, "the offset is beyond the log; going on at its start");
        }
        self.begin_at(slot, start);
    }

    fn begin_at(&mut self, slot: Slot, position: Position) {
        let partition = self.partitions.change(slot);
        tracing::debug!(partition = %partition.name, offset = position.offset, "begins");
        (partition.position, partition.fetch, partition.state) = (position, position, State::Ready);
    }

    /// Checks an OffsetForLeaderEpoch result for log truncation. `end` is an epoch and its end offset.
    fn validated(&mut self, slot: Slot, leader_epoch: i32, end: Option<(i32, i64)>) {
        let partition = self.partitions.change(slot);
        partition.leader_epoch = leader_epoch;
        let (epoch, to) = match end {
            Some((_, to)) if to >= partition.fetch.offset => {
                partition.state = State::Ready;
                return;
            }
            Some((epoch, to)) => (Some(epoch), Some(to)),
            None => (None, None),
        };
        tracing::warn!(partition = %partition.name, offset = partition.fetch.offset, ?to, "the log was truncated");
        let position = partition.position;
        let resume_at = to.map(|to| Position { offset: to, leader_epoch: epoch });
        match (resume_at, self.config.reset(self.client.environment().now_ms())) {
            // Only buffered records that were not returned yet are affected.
            (Some(to), _) if to.offset >= position.offset => self.partitions.seek(slot, State::Ready, position),
            (Some(to), Some(_)) => self.partitions.seek(slot, State::Ready, to),
            (None, Some(reset)) => self.partitions.reset(slot, reset),
            (_, None) => self.fail(slot, Error::Truncated { to }),
        }
    }
}
