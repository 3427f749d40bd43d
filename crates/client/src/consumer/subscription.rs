//! Applies the group's assignment changes to a subscribed consumer, which commits offsets before it revokes partitions.

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::time::{Instant, Sleep, sleep_until, timeout_at};

use super::group::{Change, Member, Polling, TopicSubscription};
use super::offsets::{Commit, CommitIdentity, GroupOffsets, Offsets};
use super::{Consumer, SeekTo};
use crate::admin::CommittedOffset;
use crate::error::Error;
use crate::topic_partition::TopicPartition;

/// Callbacks for changes in a group member's assignment; see [`Consumer::on_rebalance`].
///
/// They run inside the consumer's futures, mainly [`recv`](Consumer::recv) and [`poll`](Consumer::poll), between
/// deliveries of records. They act on the consumer through their return values.
pub trait RebalanceListener: Send {
    /// Called when partitions are added to the assignment. Each starts at the group's committed offset, unless this
    /// returns a position for it.
    fn assigned(&mut self, partitions: &[TopicPartition]) -> Vec<(TopicPartition, SeekTo)> {
        let _ = partitions;
        Vec::new()
    }

    /// Called before partitions are revoked. The returned offsets are committed first. With auto-commit, so are the
    /// positions of the other revoked partitions.
    fn revoked(&mut self, partitions: &[TopicPartition]) -> Vec<(TopicPartition, CommittedOffset)> {
        let _ = partitions;
        Vec::new()
    }

    /// Called when the group has rebalanced without this member. Other members may already own these partitions, so
    /// their offsets cannot be committed.
    fn lost(&mut self, partitions: &[TopicPartition]) {
        let _ = partitions;
    }
}

/// The consumer's side of a group membership.
pub(super) struct Subscribed {
    member: Member,
    subscribed_to: TopicSubscription,
    /// The revocation in progress.
    revocation: Option<PendingRevocation>,
}

/// Partitions that are revoked once their commit completes or times out.
struct PendingRevocation {
    partitions: Vec<TopicPartition>,
    offsets: Offsets,
    /// The identity to commit as. The consumer's membership may have changed or ended by then.
    name: Option<CommitIdentity>,
    commit: Option<Commit>,
    retry_timer: Option<Pin<Box<Sleep>>>,
    failures: u32,
    until: Instant,
}

impl Consumer {
    /// Joins the group and reads the partitions of these topics that it assigns, replacing any previous subscription or
    /// assignment. [`recv`](Self::recv) and [`poll`](Self::poll) return records once the rebalance completes. Missing
    /// topics are read once they exist.
    ///
    /// ```no_run
    /// use milena_client::{Client, OffsetReset};
    ///
    /// # async fn example() -> Result<(), milena_client::Error> {
    /// let client = Client::builder().bootstrap_servers("localhost:9092").build()?;
    /// let builder = client.consumer().group_id("billing").offset_reset(OffsetReset::Earliest);
    /// let mut consumer = builder.set("group.protocol", "consumer")?.build()?;
    /// consumer.subscribe(["orders", "returns"])?;
    /// for _ in 0..100 {
    ///     let records = consumer.recv().await?;
    ///     println!("{}: {} records", records.topic_partition(), records.len());
    /// }
    /// consumer.close(std::time::Duration::from_secs(5)).await
    /// # }
    /// ```
    ///
    /// A member must call [`recv`](Self::recv) or [`poll`](Self::poll) at least every `max.poll.interval.ms`, or its
    /// partitions are reassigned. These calls also return membership errors and topic authorization errors, after which
    /// the member retries.
    ///
    /// # Errors
    /// [`Error::Config`] without a `group.id` or a topic.
    pub fn subscribe<T: Into<String>>(&mut self, topics: impl IntoIterator<Item = T>) -> Result<(), Error> {
        let topics = topics.into_iter().map(Into::into).collect::<BTreeSet<_>>();
        if topics.is_empty() {
            return Err(Error::config("subscription", "must contain at least one topic"));
        }
        self.apply_subscription(TopicSubscription::Topics(topics))
    }

    /// Like [`subscribe`](Self::subscribe), for all current and future topics whose whole name matches a regular
    /// expression, in Rust's syntax or in Java's. With `group.protocol=consumer`, the coordinator evaluates it in RE2
    /// syntax.
    ///
    /// # Errors
    /// [`Error::Config`] without a `group.id` or a pattern. If the coordinator rejects the pattern,
    /// [`recv`](Self::recv) returns the error.
    pub fn subscribe_pattern(&mut self, pattern: &str) -> Result<(), Error> {
        if pattern.is_empty() {
            return Err(Error::config("subscription", "the pattern must not be empty"));
        }
        self.apply_subscription(TopicSubscription::Pattern(pattern.to_owned()))
    }

    fn apply_subscription(&mut self, subscribed_to: TopicSubscription) -> Result<(), Error> {
        if self.config.group.is_none() {
            return Err(Error::config("group.id", "is required for a subscription"));
        }
        subscribed_to.check(self.config.membership.protocol)?;
        if let Some(subscribed) = &mut self.subscribed {
            subscribed.member.subscribe(subscribed_to.clone());
            subscribed.subscribed_to = subscribed_to;
            return Ok(());
        }
        self.assign([]);
        let member = Member::join(self.client.clone(), Arc::new(self.config.membership.clone()), subscribed_to.clone());
        self.set_member(Some(&member));
        self.subscribed = Some(Subscribed { member, subscribed_to, revocation: None });
        Ok(())
    }

    /// Sets or clears the member identity used to commit and fetch offsets.
    fn set_member(&mut self, member: Option<&Member>) {
        let identity = member.map(Member::identity);
        self.fetcher.member.clone_from(&identity);
        if let Some(group) = &mut self.group {
            group.member = identity;
        }
    }

    /// Topics that the consumer is subscribed to by name.
    pub fn subscription(&self) -> Vec<String> {
        match self.subscribed.as_ref().map(|subscribed| &subscribed.subscribed_to) {
            Some(TopicSubscription::Topics(topics)) => topics.iter().cloned().collect(),
            _ => Vec::new(),
        }
    }

    /// Sets the rebalance listener, replacing any previous one.
    pub fn on_rebalance(&mut self, listener: impl RebalanceListener + 'static) {
        self.listener = Some(Box::new(listener));
    }

    /// Leaves the group within `default.api.timeout.ms`. Commits the positions if auto-commit is on, revokes all
    /// partitions, and notifies the coordinator so that it reassigns them immediately. A static member's partitions
    /// stay reserved for a while. If this future is dropped, the remaining steps are skipped: the consumer is either
    /// still subscribed or reads nothing.
    ///
    /// # Errors
    /// When the commit fails. If it used up the timeout, the partitions may not be reassigned until the member's
    /// session expires.
    pub async fn unsubscribe(&mut self) -> Result<(), Error> {
        self.leave(Instant::now() + self.client.config().api_timeout).await
    }

    pub(super) fn forget_subscription(&mut self) {
        if self.subscribed.take().is_some() {
            self.set_member(None);
        }
    }

    /// Leaves the group, if subscribed. Waits for commits no longer than `until`.
    pub(super) async fn leave(&mut self, until: Instant) -> Result<(), Error> {
        let within = until.saturating_duration_since(Instant::now());
        let late = |_| Err(Error::timeout("leaving the group", within, None));
        // Finish any revocation in progress first.
        let revoked = timeout_at(until, poll_fn(|cx| self.poll_revoked(until, cx))).await.unwrap_or_else(late);
        let Some(Subscribed { member, revocation: unfinished, .. }) = self.subscribed.take() else { return Ok(()) };
        if let Some(unfinished) = unfinished {
            self.drop_partitions(&unfinished.partitions);
        }
        // From here on nothing is read, even if this future is dropped.
        let mut revocation = self.revocation(self.assignment(), until);
        self.drop_partitions(&revocation.partitions);
        self.set_member(None);
        let committed = timeout_at(until, poll_fn(|cx| self.poll_revocation(&mut revocation, cx))).await;
        member.leave(until.saturating_duration_since(Instant::now())).await;
        revoked.and(committed.unwrap_or_else(late))
    }

    /// Ready when no revocation is in progress.
    fn poll_revoked(&mut self, until: Instant, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let Some(mut revocation) = self.subscribed.as_mut().and_then(|subscribed| subscribed.revocation.take()) else {
            return Poll::Ready(Ok(()));
        };
        revocation.until = revocation.until.min(until);
        let committed = self.poll_revocation(&mut revocation, cx);
        if committed.is_ready() {
            self.drop_partitions(&revocation.partitions);
        } else if let Some(subscribed) = &mut self.subscribed {
            subscribed.revocation = Some(revocation);
        }
        committed
    }

    /// Applies pending assignment changes. Ready when none are left.
    pub(super) fn poll_group(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let Some(mut subscribed) = self.subscribed.take() else { return Poll::Ready(Ok(())) };
        let followed = self.poll_changes(&mut subscribed, cx);
        self.subscribed = Some(subscribed);
        followed
    }

    fn poll_changes(&mut self, subscribed: &mut Subscribed, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        loop {
            let change = match subscribed.member.poll_change(cx) {
                Poll::Ready(change) => change?,
                Poll::Pending => return Poll::Ready(Ok(())),
            };
            match change {
                Change::Assign(partitions) => self.take_partitions(&partitions),
                Change::Revoke(partitions) => {
                    let until = Instant::now() + self.config.membership.max_poll_interval;
                    let revocation =
                        subscribed.revocation.get_or_insert_with(|| self.revocation(partitions.clone(), until));
                    if let Err(error) = ready!(self.poll_revocation(revocation, cx)) {
                        tracing::warn!(%error, "cannot commit the offsets of revoked partitions");
                    }
                    subscribed.revocation = None;
                    self.drop_partitions(&partitions);
                }
                Change::Lost(partitions) => {
                    self.drop_partitions(&partitions);
                    if let Some(listener) = &mut self.listener {
                        listener.lost(&partitions);
                    }
                }
            }
            subscribed.member.acknowledge();
        }
    }

    fn take_partitions(&mut self, partitions: &[TopicPartition]) {
        for partition in partitions {
            self.fetcher.partitions.add(partition.clone());
        }
        if partitions.is_empty() {
            return;
        }
        tracing::info!(partitions = partitions.len(), "assigned");
        let begin = self.listener.as_mut().map_or_else(Vec::new, |listener| listener.assigned(partitions));
        for (partition, to) in begin {
            if let Err(error) = self.seek(&partition, to) {
                tracing::warn!(%partition, %error, "cannot seek to the position that the listener returned");
            }
        }
    }

    fn drop_partitions(&mut self, partitions: &[TopicPartition]) {
        for partition in partitions {
            if let Some(slot) = self.fetcher.partitions.slot(partition) {
                self.fetcher.partitions.remove(slot);
            }
        }
    }

    /// Collects the offsets to commit before these partitions are revoked.
    fn revocation(&mut self, partitions: Vec<TopicPartition>, until: Instant) -> PendingRevocation {
        tracing::info!(partitions = partitions.len(), "revoked");
        let mut offsets = Offsets::new();
        if self.config.auto_commit {
            offsets = self.positions();
            offsets.retain(|(partition, _)| partitions.contains(partition));
        }
        if let Some(listener) = &mut self.listener
            && !partitions.is_empty()
        {
            let callback = listener.revoked(&partitions);
            offsets.retain(|(partition, _)| callback.iter().all(|(other, _)| other != partition));
            offsets.extend(callback);
        }
        let name = self.group.as_ref().map(GroupOffsets::name);
        PendingRevocation { partitions, offsets, name, commit: None, retry_timer: None, failures: 0, until }
    }

    /// Ready when the commit has succeeded or will not be retried.
    fn poll_revocation(&mut self, revocation: &mut PendingRevocation, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let (Some(group), Some(name)) = (&self.group, &revocation.name) else { return Poll::Ready(Ok(())) };
        loop {
            if let Some(retry_timer) = &mut revocation.retry_timer {
                ready!(retry_timer.as_mut().poll(cx));
                revocation.retry_timer = None;
            }
            let begin = || group.enqueue_as(name.clone(), revocation.offsets.clone());
            let committed = ready!(Pin::new(revocation.commit.get_or_insert_with(begin)).poll(cx));
            revocation.commit = None;
            revocation.failures += 1;
            let at = Instant::now() + self.client.retry_delay(revocation.failures);
            if committed.as_ref().is_err_and(Error::is_retriable) && at < revocation.until {
                revocation.retry_timer = Some(Box::pin(sleep_until(at)));
                continue;
            }
            return Poll::Ready(committed);
        }
    }

    /// Marks the consumer as polling until the guard is dropped.
    pub(super) fn polling(&self) -> Option<Polling> {
        self.subscribed.as_ref().map(|subscribed| subscribed.member.polling())
    }

    /// Whether the consumer has a subscription.
    pub(super) fn is_subscribed(&self) -> bool {
        self.subscribed.is_some()
    }
}
