//! Requests to other brokers. Each broker has its own queue, task and connection, so a slow one delays no other. One
//! request is in flight at a time, and the next one takes everything that was queued meanwhile.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_metadata::Endpoint;
use milena_protocol::{ErrorCode, Message, Request};
use milena_rpc::{Peer, Response, RpcError};
use milena_runtime::Env;
use milena_types::BrokerId;
use parking_lot::Mutex;
use tokio::sync::{Notify, SetOnce, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior};

use crate::metadata_cache::MetadataCache;

/// Limit on the entries queued for one broker. Further ones fail with a retriable error.
pub const MAX_QUEUED: usize = 10_000;
/// Limit on the entries of one request.
const MAX_BATCH: usize = 500;
/// Backoff after a failed request: Kafka's default `reconnect.backoff.ms`.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);
/// Interval between checks that the broker of an unanswered request has not been fenced.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(200);

/// One transaction's or partition's part of a request.
pub trait RequestEntry: Send + Sized + 'static {
    /// Each lane has its own queue and connection to a broker, which serves a connection's requests one at a time.
    fn lane(&self) -> i32 {
        0
    }

    /// Sends one request, and completes and removes at least one entry.
    ///
    /// # Errors
    /// When there is no valid response. The entries that are left then fail.
    fn send(batch: &mut Vec<Self>, link: &mut BrokerLink) -> impl Future<Output = Result<(), RpcError>>;

    /// Completes the entry with a retriable error.
    fn fail(self);
}

/// The queues of one kind of request.
pub struct BrokerQueues<T> {
    purpose: &'static str,
    queues: Mutex<Queues<T>>,
    queue_added: Notify,
    used: SetOnce<()>,
}

struct Queues<T> {
    /// By broker and lane.
    by_broker: BTreeMap<(BrokerId, i32), mpsc::Sender<T>>,
    /// The queues that have no task yet.
    unserved: Vec<(BrokerId, mpsc::Receiver<T>)>,
}

impl<T: RequestEntry> BrokerQueues<T> {
    /// `purpose` names the requests in the client id and the log.
    pub fn new(purpose: &'static str) -> Self {
        let queues = Mutex::new(Queues { by_broker: BTreeMap::new(), unserved: Vec::new() });
        Self { purpose, queues, queue_added: Notify::new(), used: SetOnce::new() }
    }

    /// Queues an entry for a broker, or fails it if the queue is full.
    pub fn push(&self, broker: BrokerId, entry: T) {
        let mut queues = self.queues.lock();
        let Queues { by_broker, unserved } = &mut *queues;
        let queue = by_broker.entry((broker, entry.lane())).or_insert_with(|| {
            let (queue, receiver) = mpsc::channel(MAX_QUEUED);
            unserved.push((broker, receiver));
            self.queue_added.notify_one();
            // Only the first queue sets it.
            let _ = self.used.set(());
            queue
        });
        let sent = queue.try_send(entry);
        drop(queues);
        if let Err(rejected) = sent {
            rejected.into_inner().fail();
        }
    }

    /// Returns once there has been an entry.
    pub async fn used(&self) {
        self.used.wait().await;
    }

    /// Sends the entries of all queues. Needs a runtime with sockets.
    pub async fn serve(&self, env: &Env, metadata: &Arc<MetadataCache>) {
        let mut tasks = JoinSet::new();
        loop {
            let unserved = std::mem::take(&mut self.queues.lock().unserved);
            for (broker, queue) in unserved {
                let link = BrokerLink::new(env, Arc::clone(metadata), broker, self.purpose);
                tasks.spawn_local(send_all(queue, link, self.purpose));
            }
            tokio::select! {
                biased;
                Some(Err(error)) = tasks.join_next() => std::panic::resume_unwind(error.into_panic()),
                () = self.queue_added.notified() => {}
            }
        }
    }
}

async fn send_all<T: RequestEntry>(mut queue: mpsc::Receiver<T>, mut link: BrokerLink, purpose: &str) {
    let mut batch = Vec::new();
    let mut is_failing = false;
    let broker = link.broker.0;
    while !batch.is_empty() || queue.recv_many(&mut batch, MAX_BATCH).await > 0 {
        let result = T::send(&mut batch, &mut link).await;
        match (&result, std::mem::replace(&mut is_failing, result.is_err())) {
            (Ok(()), true) => tracing::info!(broker, "{purpose} requests to a broker succeed again"),
            (Err(error), false) => {
                tracing::warn!(broker, %error, "{purpose} requests to a broker fail; they will be retried")
            }
            _ => {}
        }
        if is_failing {
            // The queued entries have waited too, and their partitions may have a new leader.
            batch.extend((0..queue.len()).map_while(|_| queue.try_recv().ok()));
            batch.drain(..).for_each(T::fail);
            tokio::time::sleep(RECONNECT_BACKOFF).await;
        }
    }
}

/// The connection to one broker.
pub struct BrokerLink {
    metadata: Arc<MetadataCache>,
    broker: BrokerId,
    peer: Peer,
    liveness: Interval,
}

impl BrokerLink {
    pub(crate) fn new(env: &Env, metadata: Arc<MetadataCache>, broker: BrokerId, purpose: &str) -> Self {
        let client_id = format!("broker-{}-{purpose}", metadata.node.id);
        let timeout = metadata.config().request_timeout();
        let peer = Peer::new(env.broker_connector(Default::default()), client_id, timeout).with_node_id(broker.0);
        let mut liveness = tokio::time::interval(LIVENESS_INTERVAL);
        liveness.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { metadata, broker, peer, liveness }
    }

    /// Sends a request in the highest common version up to `max_version`.
    ///
    /// # Errors
    /// When there is no response. The call ends early if the broker is fenced, because its partitions have new leaders.
    pub async fn call<R: Request>(&mut self, request: &R, max_version: i16) -> Result<Response<R>, RpcError> {
        let Self { metadata, broker, peer, liveness } = self;
        let endpoint = live_endpoint(metadata, *broker).ok_or(ErrorCode::BROKER_NOT_AVAILABLE)?;
        let gone = async {
            liveness.tick().await;
            while live_endpoint(metadata, *broker).as_ref() == Some(&endpoint) {
                liveness.tick().await;
            }
        };
        tokio::select! {
            biased;
            response = peer.call(&endpoint.host, endpoint.port, request, max_version) => response,
            () = gone => Err(ErrorCode::BROKER_NOT_AVAILABLE.into()),
        }
    }

    /// Must follow each call, so that a connection to the wrong broker is [closed](Peer::note_outcome).
    pub fn note_response<'r>(&mut self, response: &impl Message<'r>) {
        self.peer.note_response(response);
    }
}

fn live_endpoint(metadata: &MetadataCache, id: BrokerId) -> Option<Endpoint> {
    let is_alive = metadata.image().cluster().broker(id).is_some_and(|broker| !broker.fenced);
    metadata.inter_broker_endpoint(id).filter(|_| is_alive)
}

/// Groups partitions by topic. A request has each topic once per transaction.
pub fn by_topic(partitions: &[(String, i32)]) -> BTreeMap<&str, Vec<i32>> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    partitions.iter().for_each(|(topic, index)| topics.entry(topic.as_str()).or_default().push(*index));
    topics
}
