//! The member's task, which executes the state machine's steps in order. Topic metadata is fetched concurrently, so
//! heartbeats continue when it is unavailable.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::messages::MetadataRequest;
use milena_protocol::messages::metadata_request::MetadataRequestTopic;
use milena_protocol::{ErrorCode, Uuid};
use tokio::time::{Instant, sleep_until};

use super::Shared;
use super::assignor::Topics;
use super::config::{GroupConfig, GroupProtocol};
use super::membership::{GroupResponse, Membership, Request, Step, TopicSubscription};
use crate::abort_on_drop::AbortOnDrop;
use crate::call::Target;
use crate::client::Client;
use crate::connection::Reply;
use crate::connections::{Connections, Node};
use crate::coordinators::CoordinatorKind;
use crate::downgrade::{self, Downgrade};
use crate::error::{Error, check};
use crate::metadata::{Metadata, Topic};
use crate::topic_pattern::TopicPattern;

/// Time allowed for a JoinGroup response beyond the rebalance timeout.
const JOIN_GRACE: Duration = Duration::from_secs(5);
/// All versions that a broker may have.
const ANY: RangeInclusive<i16> = 0..=i16::MAX;
/// Versions of JoinGroup that have `group.instance.id` (KIP-345).
const STATIC_JOIN: RangeInclusive<i16> = 5..=i16::MAX;
/// Versions of ConsumerGroupHeartbeat in which the member generates its own id.
const CONSUMER_HEARTBEAT: RangeInclusive<i16> = 1..=i16::MAX;
/// First version of Metadata that can look up topics by id.
const METADATA_BY_ID: i16 = 12;

/// Topic errors that are reported to the caller, with the Java client's messages.
const TOPIC_ERRORS: [(ErrorCode, &str); 2] = [
    (ErrorCode::TOPIC_AUTHORIZATION_FAILED, "Not authorized to access topics"),
    (ErrorCode::INVALID_TOPIC_EXCEPTION, "Invalid topics"),
];

/// Rejected topics and their error codes.
type RejectedTopics = BTreeMap<String, ErrorCode>;

/// The result of a metadata lookup.
enum MetadataLookup {
    /// All topics that match the pattern.
    Matching(BTreeSet<String>),
    /// The metadata of the requested topics that exist.
    Known { requested: BTreeSet<String>, topics: Topics, rejected: RejectedTopics },
}

pub(super) struct Driver {
    client: Client,
    /// Dedicated connections, because JoinGroup blocks a connection until all members have joined.
    connections: Connections,
    config: Arc<GroupConfig>,
    shared: Arc<Shared>,
    /// The subscription that the driver last applied.
    subscribed_to: TopicSubscription,
    /// The subscription pattern, if it is matched on the client.
    pattern: Option<TopicPattern>,
    /// Whether the pattern must be resolved before joining.
    unresolved: bool,
    /// When to check the watched topics next, and when to list all topics for the pattern.
    watch_at: Instant,
    search_at: Instant,
    failures: u32,
    /// The metadata lookup and the topic name lookup in flight.
    lookup_task: Option<AbortOnDrop<MetadataLookup>>,
    name_task: Option<AbortOnDrop<Vec<(Uuid, String)>>>,
    /// The rejected topics last reported to the consumer, and when to report them again.
    rejected: RejectedTopics,
    report_at: Instant,
}

impl Driver {
    pub(super) fn new(client: Client, config: Arc<GroupConfig>, shared: Arc<Shared>) -> Self {
        let subscribed_to = shared.subscribed_to.lock().clone();
        let now = Instant::now();
        let mut driver = Self {
            connections: client.dedicated_connections(),
            client,
            config,
            shared,
            subscribed_to: subscribed_to.clone(),
            pattern: None,
            unresolved: false,
            watch_at: now,
            search_at: now,
            failures: 0,
            lookup_task: None,
            name_task: None,
            rejected: RejectedTopics::new(),
            report_at: now,
        };
        driver.apply_subscription(subscribed_to);
        driver
    }

    pub(super) async fn run(mut self) {
        self.run_membership().await;
        self.connections.close(Duration::ZERO).await;
    }

    /// Runs the state machine until the member has left.
    async fn run_membership(&mut self) {
        loop {
            let subscribed_to = self.shared.subscribed_to.lock().clone();
            if subscribed_to != self.subscribed_to {
                self.apply_subscription(subscribed_to);
            }
            let leaving = self.machine(|machine| machine.is_leaving());
            if Instant::now() >= self.watch_at && !leaving {
                self.start_lookup();
            }
            let unresolved = self.unresolved && !leaving;
            let step = if unresolved { Step::Wait(None) } else { self.machine(|machine| machine.next(Instant::now())) };
            if self.machine(|machine| machine.common().has_events()) {
                self.shared.wake_consumer();
            }
            match step {
                Step::Send(request) => self.send_request(&request).await,
                Step::FetchMetadata(until) => {
                    if self.failures == 0 {
                        self.start_lookup();
                    }
                    self.wait(Some(until)).await;
                }
                Step::Name(ids, until) => {
                    self.name_task.get_or_insert_with(|| AbortOnDrop::spawn(names(self.client.clone(), ids)));
                    self.wait(Some(until)).await;
                }
                Step::Wait(until) => self.wait(until).await,
                Step::End => return,
            }
        }
    }

    fn machine<T>(&self, with: impl FnOnce(&mut dyn Membership) -> T) -> T {
        with(&mut **self.shared.machine.lock())
    }

    /// Waits for the deadline, a notification from the consumer, or a lookup result.
    async fn wait(&mut self, until: Option<Instant>) {
        let watch_at = self.lookup_task.is_none().then_some(self.watch_at);
        let until = until.into_iter().chain(watch_at).min();
        let (lookup_task, name_task) = (&mut self.lookup_task, &mut self.name_task);
        let (lookup, named) = tokio::select! {
            biased;
            lookup = unless_none(lookup_task.as_mut()) => (Some(lookup), None),
            named = unless_none(name_task.as_mut()) => (None, Some(named)),
            () = self.shared.woken.notified() => return,
            () = unless_none(until.map(sleep_until)) => return,
        };
        if let Some(lookup) = lookup {
            self.lookup_task = None;
            self.on_lookup(lookup);
        }
        if let Some(named) = named {
            self.name_task = None;
            self.machine(|machine| machine.named(named.unwrap_or_default(), Instant::now()));
        }
    }

    /// Awaits `work`, or returns `None` if the member starts leaving first.
    async fn unless_leaving<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let leaving = async {
            while !self.machine(|machine| machine.is_leaving()) {
                self.shared.woken.notified().await;
            }
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = leaving => None,
        }
    }

    /// Applies a new subscription.
    fn apply_subscription(&mut self, subscribed_to: TopicSubscription) {
        self.subscribed_to = subscribed_to.clone();
        self.lookup_task = None;
        (self.pattern, self.unresolved, self.watch_at) = (None, false, Instant::now());
        match subscribed_to {
            TopicSubscription::Pattern(pattern) if self.config.protocol == GroupProtocol::Classic => {
                self.pattern = Some(TopicPattern::new(&pattern).expect("subscribe_pattern validated it"));
                (self.unresolved, self.search_at) = (true, Instant::now());
            }
            subscribed_to => self.machine(|machine| machine.subscribe(subscribed_to)),
        }
    }

    /// Starts a metadata lookup, unless one is in flight.
    fn start_lookup(&mut self) {
        if self.lookup_task.is_some() {
            return;
        }
        let now = Instant::now();
        self.watch_at = now + self.config.heartbeat_interval;
        let client = self.client.clone();
        if let Some(pattern) = self.pattern.clone().filter(|_| now >= self.search_at) {
            self.lookup_task = Some(AbortOnDrop::spawn(search(client, pattern, self.config.exclude_internal)));
            return;
        }
        let requested = self.machine(|machine| machine.watched());
        if !requested.is_empty() {
            // Do not recreate a deleted topic that matched the pattern.
            let create = self.config.create_topics && self.pattern.is_none();
            self.lookup_task = Some(AbortOnDrop::spawn(fetch_topics(client, requested, create)));
        }
    }

    /// Handles the result of a metadata lookup.
    fn on_lookup(&mut self, lookup: Result<MetadataLookup, Error>) {
        let now = Instant::now();
        match lookup {
            Err(error) => return self.on_lookup_error(error),
            Ok(MetadataLookup::Matching(topics)) => {
                self.machine(|machine| machine.subscribe(TopicSubscription::Topics(topics)));
                self.unresolved = false;
                (self.search_at, self.watch_at) = (now + self.client.config().metadata_max_age, now);
            }
            // The watched topics changed during the lookup.
            Ok(MetadataLookup::Known { requested, .. }) if requested != self.machine(|machine| machine.watched()) => {
                self.watch_at = now
            }
            Ok(MetadataLookup::Known { requested, topics, rejected }) => {
                if topics.len() < requested.len() {
                    self.watch_at = self.watch_at.min(now + self.client.config().retry_backoff.max);
                }
                self.report_rejected(rejected, now);
                self.machine(|machine| machine.on_metadata(&topics));
            }
        }
        self.failures = 0;
    }

    /// Handles a failed metadata lookup, which is retried after a backoff.
    fn on_lookup_error(&mut self, error: Error) {
        tracing::debug!(%error, "metadata lookup failed");
        self.failures = self.failures.saturating_add(1);
        self.watch_at = Instant::now() + self.client.retry_delay(self.failures);
        if !error.is_retriable() {
            self.machine(|machine| machine.common().report(error));
        }
    }

    /// Reports rejected topics to the consumer, periodically and whenever they change.
    fn report_rejected(&mut self, rejected: RejectedTopics, now: Instant) {
        if self.rejected == rejected && now < self.report_at {
            return;
        }
        self.report_at = now + self.client.config().metadata_max_age;
        if let Some(error) = rejection_error(&rejected) {
            self.machine(|machine| machine.common().report(error));
        }
        self.rejected = rejected;
    }

    async fn send_request(&mut self, request: &Request) {
        let request_timeout = self.client.config().request_timeout;
        let join = request_timeout.max(self.config.max_poll_interval.saturating_add(JOIN_GRACE));
        let responded = match request {
            Request::Join(request) => {
                let versions = if request.group_instance_id.is_some() { STATIC_JOIN } else { ANY };
                let reply = self.exchange(request, versions, join).await;
                reply.map(|reply| self.on_response(read(&reply).map(GroupResponse::Join)))
            }
            Request::Sync(request) => {
                let reply = self.exchange(request, ANY, join).await;
                reply.map(|reply| self.on_response(read(&reply).map(GroupResponse::Sync)))
            }
            Request::Heartbeat(request) => {
                let reply = self.exchange(request, ANY, request_timeout.min(self.config.session_timeout)).await;
                reply.map(|reply| self.on_response(read(&reply).map(GroupResponse::Heartbeat)))
            }
            Request::Leave(request) => {
                // Never cancelled: a member that missed its poll deadline has cleared its member id and could not
                // resend this.
                let reply =
                    async { self.send(request, ANY, downgrade::leave_group, request_timeout).await?.await }.await;
                return self.on_response(read(&reply).map(GroupResponse::Leave));
            }
            Request::ConsumerHeartbeat(request) => {
                let reply = self.exchange(request, CONSUMER_HEARTBEAT, request_timeout).await;
                reply.map(|reply| self.on_response(read(&reply).map(GroupResponse::ConsumerHeartbeat)))
            }
        };
        if responded.is_none() && matches!(request, Request::Join(_) | Request::Sync(_)) {
            // A broker responds in order, so LeaveGroup would wait on this connection until the rebalance ends.
            let abandoned = std::mem::replace(&mut self.connections, self.client.dedicated_connections());
            abandoned.close(Duration::ZERO).await;
        }
    }

    /// Sends a request to the coordinator once. Returns `None` if the member starts leaving before the response
    /// arrives.
    async fn exchange<R: milena_protocol::Request>(
        &self,
        request: &R,
        versions: RangeInclusive<i16>,
        request_timeout: Duration,
    ) -> Option<Result<Reply<R>, Error>> {
        let sent = match self.unless_leaving(self.send(request, versions, |_, _| None, request_timeout)).await? {
            Ok(sent) => sent,
            Err(error) => return Some(Err(error)),
        };
        let identity = self.machine(|machine| machine.identity());
        if identity.member.is_empty() && identity.instance.is_none() {
            // The coordinator immediately assigns and reserves a member id. Wait for it, because LeaveGroup needs it to
            // free the reservation.
            return Some(sent.await);
        }
        self.unless_leaving(sent).await
    }

    /// Sends a request to the coordinator. FindCoordinator gives its address, so no metadata is needed.
    async fn send<R: milena_protocol::Request>(
        &self,
        request: &R,
        versions: RangeInclusive<i16>,
        downgrade: Downgrade<R>,
        request_timeout: Duration,
    ) -> Result<impl Future<Output = Result<Reply<R>, Error>>, Error> {
        let coordinator = self.client.coordinator(CoordinatorKind::Group, &self.config.group).await?;
        let node = Node::Broker(coordinator.id);
        let connection =
            self.unless_replaced(node, self.connections.get(node, &coordinator.host, coordinator.port)).await?;
        let version = connection.versions().highest(R::KEY, &versions)?;
        let older = downgrade(request, version);
        let pending = connection.send(older.as_ref().unwrap_or(request), version, request_timeout).await?;
        Ok(self.unless_replaced(node, pending))
    }

    async fn unless_replaced<T>(&self, node: Node, step: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let result = self.client.unless_replaced(node, || self.coordinator().role(), Duration::ZERO, step).await;
        // Later requests must not wait behind an abandoned one.
        result.inspect_err(|_| self.connections.release(|other| other == node))
    }

    /// Passes a request's result to the state machine.
    fn on_response(&self, outcome: Result<GroupResponse<'_>, Error>) {
        let outcome = outcome.unwrap_or_else(GroupResponse::Failed);
        let error = match &outcome {
            GroupResponse::Failed(error) => Some(error.clone()),
            other => check(other.code().0, None).err(),
        };
        if let Some(error) = error {
            tracing::debug!(%error, "group request failed");
            self.client.handle_error(self.coordinator(), &error);
        }
        self.machine(|machine| machine.received(&outcome, Instant::now()));
    }

    fn coordinator(&self) -> Target<'_> {
        Target::Coordinator(CoordinatorKind::Group, &self.config.group)
    }
}

fn read<R: milena_protocol::Request>(reply: &Result<Reply<R>, Error>) -> Result<R::Response<'_>, Error> {
    reply.as_ref().map_err(Error::clone)?.decode()
}

/// Awaits the future, or stays pending if there is none.
async fn unless_none<F: Future>(future: Option<F>) -> F::Output {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}

/// Lists the topics that match the pattern.
async fn search(client: Client, pattern: TopicPattern, exclude_internal: bool) -> Result<MetadataLookup, Error> {
    let metadata = client.all_topics().await?;
    let matches = |topic: &&Arc<Topic>| pattern.is_match(&topic.name) && !(topic.is_internal && exclude_internal);
    Ok(MetadataLookup::Matching(
        metadata.topics().filter(matches).map(|topic| topic.name.to_string()).collect::<BTreeSet<_>>(),
    ))
}

/// Returns topic metadata, refreshing stale entries. Topics that do not exist are omitted.
async fn fetch_topics(client: Client, requested: BTreeSet<String>, create: bool) -> Result<MetadataLookup, Error> {
    let (mut topics, mut rejected) = (Topics::new(), RejectedTopics::new());
    for name in &requested {
        match client.topic(name, create).await {
            Ok(topic) => {
                topics.insert(name.clone(), racks(&client.known(), &topic));
            }
            Err(error) => {
                // `REBOOTSTRAP_REQUIRED` is about the cluster and says nothing of the topic.
                let code = error.code().filter(|code| *code != ErrorCode::REBOOTSTRAP_REQUIRED);
                let Some(code) = code else { return Err(error) };
                tracing::debug!(topic = name, %error, "topic is unavailable");
                if TOPIC_ERRORS.iter().any(|(rejection_error, _)| *rejection_error == code) {
                    rejected.insert(name.clone(), code);
                }
            }
        }
    }
    Ok(MetadataLookup::Known { requested, topics, rejected })
}

/// The error to report for rejected topics. Authorization failures take precedence.
fn rejection_error(rejected: &RejectedTopics) -> Option<Error> {
    TOPIC_ERRORS.iter().find_map(|(code, text)| {
        let names: Vec<&str> = rejected.iter().filter(|(_, of)| *of == code).map(|(name, _)| name.as_str()).collect();
        let message = || format!("{text}: [{}]", names.join(", "));
        (!names.is_empty()).then(|| Error::Broker { code: *code, message: Some(message().into()) })
    })
}

/// Resolves topic ids to names.
async fn names(client: Client, ids: Vec<Uuid>) -> Result<Vec<(Uuid, String)>, Error> {
    let topic = |id: &Uuid| MetadataRequestTopic { topic_id: *id, name: None };
    let request = |_| MetadataRequest { topics: Some(ids.iter().map(topic).collect()), ..Default::default() };
    let reply = client.query_any(METADATA_BY_ID, request).await?;
    let response = reply.decode()?;
    let named = response
        .topics
        .iter()
        .filter_map(|topic| (topic.error_code == 0).then_some((topic.topic_id, topic.name.as_deref()?.to_owned())));
    Ok(named.collect())
}

/// The racks of each partition's replicas.
fn racks(metadata: &Metadata, topic: &Topic) -> Vec<BTreeSet<String>> {
    let rack = |broker: &i32| metadata.broker(*broker)?.rack.clone();
    topic
        .partitions
        .iter()
        .map(|partition| partition.replicas.iter().filter_map(rack).collect::<BTreeSet<_>>())
        .collect()
}
