//! Looks up the source's leaders, and gives each partition to the link of its leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use milena_client::{Client, Target};
use milena_protocol::messages::{MetadataRequest, MetadataResponse};
use milena_protocol::{ErrorCode, Uuid};
use milena_types::LeaderEpoch;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::continuity::Halt;
use super::copier::{Copier, Failure, Route};
use super::link;
use super::queues::{Leader, Queues};
use crate::context::{Context, RELOAD_INTERVAL, SourceError, metadata_request};

/// From this version of Metadata on, leader epochs are also right during a reassignment.
const RELIABLE_EPOCHS: i16 = 9;
/// A broker's metadata can lag, so a topic counts as gone only if all brokers lack it after this time.
const GONE_AFTER: Duration = Duration::from_secs(5);
const WATCH_INTERVAL: Duration = Duration::from_secs(3);
const TICK: Duration = Duration::from_millis(50);

/// Runs until it is dropped.
pub(super) async fn run(context: &Context, queues: &Queues) {
    let (new_leaders, mut leaders) = mpsc::unbounded_channel();
    let run_links = async {
        let mut links = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(leader) = leaders.recv() => links.push(link::run(context, queues, leader)),
                Some(()) = links.next() => {}
            }
        }
    };
    let router = Router { context, queues, new_leaders };
    tokio::join!(biased; router.run(), router.watch_leaders(), run_links);
}

struct Router<'a> {
    context: &'a Context,
    queues: &'a Queues,
    new_leaders: mpsc::UnboundedSender<Leader>,
}

impl Router<'_> {
    /// It also asks the source when no partition waits, so that every broker knows whether it could.
    async fn run(&self) {
        let mut next_check = Instant::now();
        let mut has_warned = false;
        loop {
            let mut due = self.take_due();
            if !due.is_empty() || Instant::now() >= next_check {
                let problem = self.route(&mut due).await.err().map(|error| Arc::<str>::from(error.to_string()));
                let mirror = &self.context.name;
                match (&problem, std::mem::replace(&mut has_warned, problem.is_some())) {
                    (Some(error), false) => {
                        tracing::warn!(mirror, ?error, "the source can't be read; it will be retried")
                    }
                    (None, true) => tracing::info!(mirror, "the source responds again"),
                    _ => {}
                }
                *self.context.status.unreachable.lock() = problem.as_deref().map(str::to_owned);
                if let Some(failure) = problem.map(Failure::Unreachable) {
                    due.into_iter().for_each(|copier| self.queues.fail(copier, &failure));
                }
                next_check = Instant::now() + RELOAD_INTERVAL;
            }
            sleep(TICK).await;
            let next = self.queues.waiting.borrow().iter().fold(next_check, |next, copier| next.min(copier.due));
            _ = timeout(next.saturating_duration_since(Instant::now()), self.queues.has_waiting.notified()).await;
        }
    }

    /// A leader that is cut off from its own cluster keeps answering, without new records. The other brokers then stop
    /// listing it, so they are asked in turn.
    async fn watch_leaders(&self) {
        for turn in 0.. {
            sleep(WATCH_INTERVAL).await;
            let mut leaders = self.queues.inboxes.borrow().keys().cloned().collect::<BTreeSet<_>>();
            if !leaders.is_empty()
                && let Ok(Some(view)) = timeout(GONE_AFTER, self.view_in_turn(turn)).await
            {
                leaders.retain(|leader| !view.lists(leader));
                *self.queues.unlisted.borrow_mut() = leaders;
            }
        }
    }

    async fn view_in_turn(&self, turn: usize) -> Option<View> {
        let client = self.context.client().ok()?;
        let request = metadata_request([]);
        let ask = async |target| {
            let reply = client.call(target, &request).once().reply().await.ok()?;
            self.view(&reply.decode().ok()?, reply.version()).ok().filter(|view| !view.brokers.is_empty())
        };
        let brokers = ask(Target::Any).await?.brokers;
        let id = *brokers.keys().nth(turn % brokers.len())?;
        ask(Target::Broker(id)).await
    }

    fn take_due(&self) -> Vec<Copier> {
        let now = Instant::now();
        let due = Vec::from_iter(self.queues.waiting.borrow_mut().extract_if(.., |copier| copier.due <= now));
        let mut ready = Vec::new();
        for copier in due.into_iter().filter(|copier| !copier.assignment.is_revoked()) {
            match copier.check_ready() {
                Ok(()) if copier.needs_remote_tail() => {
                    self.queues.remote.borrow_mut().push(copier);
                    self.queues.has_remote.notify_one();
                }
                Ok(()) => ready.push(copier),
                Err(failure) => self.queues.fail(copier, &failure),
            }
        }
        ready
    }

    /// Takes all copiers, unless it fails.
    async fn route(&self, due: &mut Vec<Copier>) -> Result<(), SourceError> {
        let client = self.context.client()?;
        let names = due.iter().map(|copier| copier.assignment.partition.topic.name.clone()).collect::<BTreeSet<_>>();
        let request = metadata_request(names.iter().map(String::as_str));
        let reply = client.call(Target::Any, &request).reply().await?;
        let first = self.view(&reply.decode()?, reply.version())?;
        let is_overdue = |copier: &Copier| copier.missing_since.is_some_and(|since| since.elapsed() >= GONE_AFTER);
        let mut others = Vec::new();
        if due.iter().any(|copier| is_overdue(copier) || copier.is_misled) {
            others = join_all(first.brokers.values().map(|broker| self.view_of(&client, broker, &request))).await;
        }
        for mut copier in due.drain(..) {
            let assignment = Arc::clone(&copier.assignment);
            let partition = &assignment.partition;
            let find = |view: &View| view.find(&partition.topic.name, partition.index, assignment.source_id);
            let answers =
                others.iter().map(|view| view.as_ref().map_or(Err(ErrorCode::BROKER_NOT_AVAILABLE.into()), find));
            copier.is_misled = false;
            let views = others.iter().flatten();
            let listings = |leader: &Leader| views.clone().filter(|view| view.lists(leader)).count();
            match answers.fold(find(&first), |one, other| better(one, other, listings)) {
                Ok((leader, route)) => {
                    copier.missing_since = None;
                    copier.route = route;
                    self.hand_over(leader, copier);
                }
                Err(Failure::Halt(halt)) if others.is_empty() || !is_overdue(&copier) => {
                    copier.missing_since.get_or_insert_with(Instant::now);
                    self.queues.fail(copier, &Failure::Unconfirmed(halt));
                }
                Err(failure) => {
                    copier.missing_since = None;
                    self.queues.fail(copier, &failure);
                }
            }
        }
        Ok(())
    }

    fn hand_over(&self, leader: Leader, copier: Copier) {
        let start_link = |leader: &Leader| {
            _ = self.new_leaders.send(leader.clone());
            Vec::new()
        };
        self.queues.inboxes.borrow_mut().entry(leader).or_insert_with_key(start_link).push(copier);
    }

    fn view(&self, response: &MetadataResponse<'_>, version: i16) -> Result<View, SourceError> {
        self.context.check_cluster(response.cluster_id.as_deref()).map(|()| View::new(response, version))
    }

    async fn view_of(
        &self,
        client: &Client,
        (host, port): &(String, u16),
        request: &MetadataRequest<'_>,
    ) -> Option<View> {
        let response = timeout(GONE_AFTER, client.peer().call(host, *port, request, i16::MAX)).await.ok()?.ok()?;
        self.view(&response.decode().ok()?, response.version()).ok()
    }
}

type Found = Result<(Leader, Route), Failure>;

/// Of two brokers' answers, the latest leader, or without epochs the one that more brokers list. A halt needs both.
fn better(one: Found, other: Found, listings: impl Fn(&Leader) -> usize) -> Found {
    let rank = |found: &Found| {
        (
            !matches!(found, Err(Failure::Halt(_))),
            found.as_ref().ok().map(|(leader, route)| (route.epoch, listings(leader))),
        )
    };
    if rank(&other) > rank(&one) { other } else { one }
}

/// One broker's metadata.
struct View {
    brokers: BTreeMap<i32, (String, u16)>,
    topics: BTreeMap<String, TopicView>,
}

struct TopicView {
    error: ErrorCode,
    id: Option<Uuid>,
    leaders: BTreeMap<i32, (i32, Option<LeaderEpoch>)>,
}

impl View {
    fn new(response: &MetadataResponse<'_>, version: i16) -> Self {
        let brokers = response
            .brokers
            .iter()
            .filter_map(|it| Some((it.node_id, (it.host.to_string(), it.port.try_into().ok()?))));
        let epoch = |epoch| LeaderEpoch::from_wire(epoch).filter(|_| version >= RELIABLE_EPOCHS);
        let topics = response.topics.iter().filter_map(|topic| {
            let leaders =
                topic.partitions.iter().map(|it| (it.partition_index, (it.leader_id, epoch(it.leader_epoch))));
            let id = Some(topic.topic_id).filter(|id| *id != Uuid::ZERO);
            Some((
                topic.name.as_deref()?.to_owned(),
                TopicView { error: ErrorCode(topic.error_code), id, leaders: leaders.collect() },
            ))
        });
        Self { brokers: brokers.collect(), topics: topics.collect() }
    }

    fn lists(&self, leader: &Leader) -> bool {
        self.brokers.values().any(|(host, port)| *host == leader.host && *port == leader.port)
    }

    fn find(&self, topic: &str, index: i32, expected_id: Option<Uuid>) -> Found {
        // A broker that has just started knows neither brokers nor topics.
        let topic =
            self.topics.get(topic).filter(|_| !self.brokers.is_empty()).ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        match topic.error {
            ErrorCode::NONE => {}
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => return Err(Halt::Deleted.into()),
            code => return Err(code.into()),
        }
        if topic.id.zip(expected_id).is_some_and(|(id, expected)| id != expected) {
            return Err(Halt::Recreated.into());
        }
        let &(leader, epoch) = topic.leaders.get(&index).ok_or(Halt::NoPartition)?;
        let (host, port) = self.brokers.get(&leader).cloned().ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        Ok((Leader { host, port, has_topic_ids: topic.id.is_some() }, Route { topic_id: topic.id, epoch }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(error: ErrorCode, id: Option<Uuid>, leader: i32, epoch: i32) -> View {
        let topic = TopicView { error, id, leaders: [(0, (leader, LeaderEpoch::from_wire(epoch)))].into() };
        View {
            brokers: [(1, ("one".to_owned(), 1)), (2, ("two".to_owned(), 2))].into(),
            topics: [("t".to_owned(), topic)].into(),
        }
    }

    fn outcome(views: &[&View], index: i32) -> Result<String, Option<Halt>> {
        let listings = |leader: &Leader| views.iter().filter(|view| view.lists(leader)).count();
        match views
            .iter()
            .map(|view| view.find("t", index, Some(Uuid::ONE)))
            .reduce(|one, other| better(one, other, listings))
            .unwrap()
        {
            Ok((leader, _)) => Ok(leader.host),
            Err(Failure::Halt(halt)) => Err(Some(halt)),
            Err(_) => Err(None),
        }
    }

    #[test]
    fn without_epochs_a_leader_that_only_lists_itself_loses() {
        let cut_off = view(ErrorCode::NONE, None, 1, -1);
        let mut current = view(ErrorCode::NONE, None, 2, -1);
        current.brokers.remove(&1);
        assert_eq!(outcome(&[&cut_off, &current, &cut_off], 0), Ok("two".to_owned()));
    }

    #[test]
    fn a_topic_is_gone_only_if_every_broker_says_so() {
        let old = view(ErrorCode::NONE, Some(Uuid::ONE), 1, 4);
        let new = view(ErrorCode::NONE, Some(Uuid::ONE), 2, 5);
        let without_ids = view(ErrorCode::NONE, None, 1, -1);
        let leaderless = view(ErrorCode::NONE, Some(Uuid::ONE), -1, 6);
        let recreated = view(ErrorCode::NONE, Some(Uuid::random(|bytes| bytes.fill(7))), 1, 0);
        let denied = view(ErrorCode::TOPIC_AUTHORIZATION_FAILED, None, 1, 0);
        let deleted = || view(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, None, 1, 0);
        let starting = View { brokers: BTreeMap::new(), ..deleted() };
        assert_eq!(outcome(&[&old, &new, &old], 0), Ok("two".to_owned()));
        assert_eq!(outcome(&[&deleted(), &without_ids, &recreated], 0), Ok("one".to_owned()));
        assert_eq!(outcome(&[&deleted(), &deleted()], 0), Err(Some(Halt::Deleted)));
        assert_eq!(outcome(&[&recreated], 0), Err(Some(Halt::Recreated)));
        assert_eq!(outcome(&[&old], 1), Err(Some(Halt::NoPartition)));
        for unsure in [&denied, &starting, &leaderless] {
            assert_eq!(outcome(&[&deleted(), unsure], 0), Err(None));
        }
    }
}
