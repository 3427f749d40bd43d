//! Consumer group membership and partition assignment.
//!
//! A [`Member`] runs one task that talks to the coordinator. A sans-IO state machine, one per protocol, chooses the
//! requests and handles the responses.
//!
//! | module | contents |
//! |---|---|
//! | `membership` | types shared by both state machines |
//! | `classic` | the classic protocol, eager and cooperative |
//! | `reconciling` | the consumer protocol (KIP-848) |
//! | `assignor` | the assignors that the group leader runs |
//! | `wire` | encoding of subscriptions and assignments |
//! | `driver` | the task: requests, metadata, time |
//! | `config` | the settings of a member |

mod assignor;
mod classic;
mod config;
mod driver;
mod membership;
mod reconciling;
mod wire;

pub use assignor::Assignor;
pub(crate) use config::GroupConfig;
pub use config::GroupProtocol;
pub(crate) use membership::{Change, TopicSubscription};

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use milena_protocol::ErrorCode;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use crate::client::Client;
use crate::error::Error;
use crate::producer::GroupMetadata;
use driver::Driver;
use membership::{MemberCore, Membership};

/// A member of a group, from subscription to leaving. Dropping it ends its task at once, without leaving the group.
#[derive(Debug)]
pub(crate) struct Member {
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

/// State shared between the consumer and the member's task.
#[derive(Debug)]
struct Shared {
    machine: Mutex<Box<dyn Membership>>,
    /// The latest subscription, read by the task.
    subscribed_to: Mutex<TopicSubscription>,
    /// Wakes the task after the consumer changes the state.
    woken: Notify,
    /// Wakes the consumer when there is a change or an error.
    consumer_waker: Mutex<Option<Waker>>,
}

/// Guard that is held while the consumer polls for records.
#[derive(Debug)]
pub(crate) struct Polling(Arc<Shared>);

impl Drop for Polling {
    fn drop(&mut self) {
        self.0.polls(false);
    }
}

impl Shared {
    fn polls(&self, polling: bool) {
        if self.machine.lock().common().polls(polling, Instant::now()) {
            self.woken.notify_one();
        }
    }

    fn wake_consumer(&self) {
        if let Some(waker) = self.consumer_waker.lock().take() {
            waker.wake();
        }
    }
}

/// A handle to the member's identity, which changes between generations.
#[derive(Debug, Clone)]
pub(crate) struct Identity(Arc<Shared>);

impl Identity {
    /// The current group id, member id, and generation or member epoch.
    pub(crate) fn metadata(&self) -> GroupMetadata {
        self.0.machine.lock().identity()
    }

    /// The identity before a loss of partitions, until the consumer has applied that loss.
    pub(crate) fn former(&self) -> Option<GroupMetadata> {
        self.0.machine.lock().common().former_identity().cloned()
    }

    /// How many times the member has lost its partitions, which other members may own by now.
    pub(crate) fn losses(&self) -> u64 {
        self.0.machine.lock().common().losses()
    }

    /// Reports that a request sent as `name`, such as a commit, was rejected with `code`.
    pub(crate) fn on_commit_error(&self, code: ErrorCode, name: &GroupMetadata) {
        self.0.machine.lock().on_commit_error(code, name);
        self.0.wake_consumer();
        self.0.woken.notify_one();
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Member {
    /// Spawns the task that joins the group, so it needs a tokio runtime. `subscribed_to` must have been
    /// [checked](Wanted::check).
    pub(crate) fn join(client: Client, config: Arc<GroupConfig>, subscribed_to: TopicSubscription) -> Self {
        let now = Instant::now();
        let common = MemberCore::new(
            config.max_poll_interval,
            client.config().retry_backoff,
            client.environment().fork_rng(),
            now,
        );
        let machine: Box<dyn Membership> = match (config.protocol, &subscribed_to) {
            (GroupProtocol::Consumer, _) => {
                Box::new(reconciling::Reconciling::new(Arc::clone(&config), common, subscribed_to.clone(), now))
            }
            (GroupProtocol::Classic, TopicSubscription::Topics(topics)) => {
                Box::new(classic::Classic::new(Arc::clone(&config), common, topics.clone(), now))
            }
            // The driver resolves the pattern before the member joins.
            (GroupProtocol::Classic, TopicSubscription::Pattern(_)) => {
                Box::new(classic::Classic::new(Arc::clone(&config), common, std::collections::BTreeSet::new(), now))
            }
        };
        let (machine, subscribed_to) = (Mutex::new(machine), Mutex::new(subscribed_to));
        let shared =
            Arc::new(Shared { machine, subscribed_to, woken: Notify::new(), consumer_waker: Mutex::new(None) });
        let span = tracing::debug_span!("member", group = config.group);
        let driver = Driver::new(client, config, Arc::clone(&shared));
        Self { shared, task: tokio::spawn(driver.run().instrument(span)) }
    }

    /// Replaces the subscription. `subscribed_to` must have been [checked](Wanted::check).
    pub(crate) fn subscribe(&self, subscribed_to: TopicSubscription) {
        *self.shared.subscribed_to.lock() = subscribed_to;
        self.shared.woken.notify_one();
    }

    /// Polls for the next assignment change. The change is returned again until it is
    /// [acknowledged](Self::acknowledge), which makes waiting cancel safe. Only the most recent waker is woken.
    ///
    /// # Errors
    /// Unreadable topics and membership failures. Each error is returned once, and the member then retries.
    pub(crate) fn poll_change(&self, cx: &mut Context<'_>) -> Poll<Result<Change, Error>> {
        *self.shared.consumer_waker.lock() = Some(cx.waker().clone());
        let mut machine = self.shared.machine.lock();
        let common = machine.common();
        if let Some(change) = common.change() {
            return Poll::Ready(Ok(change.clone()));
        }
        let Some(error) = common.take_error(Instant::now()) else { return Poll::Pending };
        self.shared.woken.notify_one();
        Poll::Ready(Err(error))
    }

    /// Confirms that the last change was applied: revoked partitions are committed and no longer read.
    pub(crate) fn acknowledge(&self) {
        self.shared.machine.lock().common().acknowledge();
        self.shared.woken.notify_one();
    }

    /// Marks the consumer as polling until the guard is dropped. It must poll at least every `max.poll.interval.ms`.
    pub(crate) fn polling(&self) -> Polling {
        self.shared.polls(true);
        Polling(Arc::clone(&self.shared))
    }

    /// The identity for requests sent on behalf of this member.
    pub(crate) fn identity(&self) -> Identity {
        Identity(Arc::clone(&self.shared))
    }

    /// Leaves the group, and waits up to `grace_period` for the coordinator's response.
    pub(crate) async fn leave(mut self, grace_period: Duration) {
        self.shared.machine.lock().leave();
        self.shared.woken.notify_one();
        // Dropping `self` aborts the task if it is still running.
        let _ = timeout(grace_period, &mut self.task).await;
    }
}
