//! Automatic topic creation. The client does not wait for the creation: it retries.

mod internal;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::sync::Arc;
use std::time::Duration;

use milena_acl::{Authorized, kind};
use milena_api::{Call, Guarded, Header, Session};
use milena_audit::AuditedRequest;
use milena_config::BrokerConfig;
use milena_peers::controller_channel::{CREATE_TIMEOUT_MS, ControllerChannel, Response};
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::create_topics_request::CreatableTopic;
use milena_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use milena_protocol::{ApiKey, ErrorCode, Message, Writer};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::publisher::PublisherHandle;
use streams::StreamsTopics;

/// The controller's limit on the records of one request. A topic takes one, and one for each partition.
const MAX_RECORDS: usize = 10_000;
/// How long a repeated error is suppressed: a client requests a missing topic many times a second.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Limit on remembered errors, because clients can name any number of topics.
const MAX_LOGGED_ERRORS: usize = 100;
/// The first version that fails when the mutation quota is exceeded.
const STRICT_QUOTA_VERSION: i16 = 6;

/// The distinct topics that clients have asked for since the last CreateTopics request.
#[derive(Default)]
pub(crate) struct AutoTopics {
    names: Mutex<BTreeMap<String, Option<Arc<Requester>>>>,
    streams: Mutex<StreamsTopics>,
    added: Notify,
}

impl Guarded for AutoTopics {}

/// A client in whose name topics are created, so that its ACLs and quota apply instead of the broker's.
struct Requester {
    session: Arc<Session>,
    client_id: Option<String>,
}

impl Requester {
    fn of(call: &Call<'_>) -> Arc<Self> {
        Arc::new(Self {
            session: Arc::clone(call.session),
            client_id: call.header.client_id.as_deref().map(str::to_owned),
        })
    }
}

impl AutoTopics {
    /// Has the topic of a coordinator created, with the broker's own rights.
    pub(crate) fn create_internal(&self, name: &'static str) {
        self.queue([name], || None);
    }

    /// Has the topics created that the client of `call` has asked for. Without ACLs, quotas and an audit log, clients
    /// share requests.
    pub(crate) fn create<'n>(
        &self,
        topics: impl IntoIterator<Item = Authorized<'n, kind::Topic>>,
        call: &Call<'_>,
        config: &BrokerConfig,
    ) {
        self.queue(topics.into_iter().map(|topic| topic.name()), || {
            (config.has_authorizer() || call.header.throttle_ms.is_some() || call.session.actor.is_some())
                .then(|| Requester::of(call))
        });
    }

    /// Has missing topics created. Errors are logged, not returned, and the topic stays unknown. Names beyond the limit
    /// of one request are dropped until clients ask for them again.
    fn queue<'n>(&self, names: impl IntoIterator<Item = &'n str>, requester: impl FnOnce() -> Option<Arc<Requester>>) {
        let mut names = names.into_iter().peekable();
        if names.peek().is_some() {
            let (requester, mut queued) = (requester(), self.names.lock());
            let free = MAX_RECORDS.saturating_sub(queued.len());
            queued.extend(names.take(free).map(|name| (name.to_owned(), requester.clone())));
            self.added.notify_one();
        }
    }

    /// Sends the queued names to the controller, for ever.
    pub(crate) async fn run(&self, channel: &ControllerChannel, metadata: &MetadataCache, publisher: &PublisherHandle) {
        let mut errors = LoggedErrors::default();
        loop {
            self.added.notified().await;
            let mut by_client = BTreeMap::new();
            for (name, requester) in std::mem::take(&mut *self.names.lock()) {
                let connection = requester.as_ref().map(|it| it.session.peer.id);
                by_client.entry(connection).or_insert((requester, BTreeSet::new())).1.insert(name);
            }
            let config = Arc::clone(&metadata.config());
            let by_name = by_client.values().flat_map(|(by, names)| repeat(by.clone()).zip(requests(names, &config)));
            let for_streams = self.streams.lock().take_requests(&config);
            for (requester, topics) in by_name.chain(for_streams) {
                // After a failure the client asks again.
                let Ok(response) = send(topics, requester.as_deref(), channel).await else { continue };
                let topics = response.decode().map_or_else(|_| Vec::new(), |it: CreateTopicsResponse<'_>| it.topics);
                for topic in topics {
                    let (code, message) = (ErrorCode(topic.error_code), topic.error_message.unwrap_or_default());
                    self.streams.lock().record(&topic.name, code, &message);
                    if let Some(line) = errors.line(&topic.name, code, &message, Instant::now()) {
                        tracing::warn!("{line}");
                    }
                }
            }
            // Clients can then not create topics faster than this broker creates their partitions.
            publisher.sync().await;
        }
    }
}

async fn send(
    topics: Vec<CreatableTopic<'_>>,
    requester: Option<&Requester>,
    channel: &ControllerChannel,
) -> Result<Response, ErrorCode> {
    let request =
        CreateTopicsRequest { topics, timeout_ms: CREATE_TIMEOUT_MS, validate_only: false, ..Default::default() };
    let Some(Requester { session, client_id }) = requester else {
        return channel.create_topics(request).await;
    };
    let mut body = Writer::new();
    request.encode(&mut body, STRICT_QUOTA_VERSION).map_err(|_| ErrorCode::INVALID_REQUEST)?;
    let header = Header::new(ApiKey::CREATE_TOPICS, STRICT_QUOTA_VERSION, 0, client_id.as_deref().map(Into::into));
    let body = &body.into_bytes();
    let api = (header.key, header.version);
    let audited = session.actor.as_ref().map(|actor| AuditedRequest::new(actor, api, client_id.as_deref(), body));
    let response = channel.forward(&Call { header, body, session, claim: None }).await;
    if let Some(audited) = audited {
        audited.end_automatic(response.as_ref().map(Response::frame).map_err(|code| *code));
    }
    response
}

/// The topics of each request. An internal topic has its own, so that no other can make it fail. The others share one,
/// as many as fit.
fn requests<'n>(names: &'n BTreeSet<String>, config: &BrokerConfig) -> Vec<Vec<CreatableTopic<'n>>> {
    let mut requests: Vec<_> =
        names.iter().filter_map(|name| internal::topic(name, config)).map(|it| vec![it]).collect();
    let fitting = (MAX_RECORDS / (1 + usize::try_from(config.num_partitions()).unwrap_or(0))).max(1);
    // With the default configs, the remote log metadata would expire.
    let is_reserved = |name: &str| name == milena_remote::catalog::TOPIC && config.remote_log_storage_system_enable();
    let others = names.iter().filter(|name| !milena_metadata::is_internal(name) && !is_reserved(name)).take(fitting);
    let with_defaults = |name: &'n String| CreatableTopic {
        name: name.as_str().into(),
        num_partitions: config.explicit_num_partitions().unwrap_or(CONTROLLER_DEFAULT),
        replication_factor: default_replication_factor(config),
        ..Default::default()
    };
    requests.push(others.map(with_defaults).collect());
    requests.retain(|topics| !topics.is_empty());
    requests
}

/// Leaves the partition count or the replication factor to the controller, if this broker has no setting for it.
const CONTROLLER_DEFAULT: i32 = -1;

fn default_replication_factor(config: &BrokerConfig) -> i16 {
    i16::try_from(config.explicit_default_replication_factor().unwrap_or(CONTROLLER_DEFAULT)).unwrap_or(i16::MAX)
}

/// When each creation error was logged, by topic name and error code.
#[derive(Default)]
struct LoggedErrors(BTreeMap<(String, i16), Instant>);

impl LoggedErrors {
    /// The log line in Kafka's wording, unless it was logged recently or too many errors are remembered.
    /// TOPIC_ALREADY_EXISTS is not logged: the topic was created for another client.
    fn line(&mut self, name: &str, code: ErrorCode, message: &str, now: Instant) -> Option<String> {
        if matches!(code, ErrorCode::NONE | ErrorCode::TOPIC_ALREADY_EXISTS) {
            return None;
        }
        let key = (name.to_owned(), code.0);
        self.0.retain(|_, at| now.duration_since(*at) < REPEAT_INTERVAL);
        if self.0.contains_key(&key) || self.0.len() >= MAX_LOGGED_ERRORS {
            return None;
        }
        self.0.insert(key, now);
        Some(format!("Auto topic creation failed for {name} with error '{}': {message}", code.name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batches(settings: &[&str], names: &[&str]) -> Vec<String> {
        let config = MetadataCache::for_test(Default::default(), settings).config();
        let names = names.iter().map(|&name| name.to_owned()).collect();
        let joined = |topics: &Vec<CreatableTopic<'_>>| topics.iter().map(|it| &*it.name).collect::<Vec<_>>().join(" ");
        requests(&names, &config).iter().map(joined).collect()
    }

    #[test]
    fn topics_share_a_request_except_internal_ones() {
        assert_eq!(batches(&[], &["a", "__consumer_offsets", "b"]), ["__consumer_offsets", "a b"]);
        assert_eq!(batches(&[], &[]), [""; 0]);
    }

    #[test]
    fn a_request_has_no_more_topics_than_the_controller_accepts() {
        assert_eq!(batches(&["num.partitions=4000"], &["a", "b", "c"]), ["a b"]);
    }

    #[test]
    fn only_the_brokers_own_defaults_replace_the_controllers() {
        let sizes = |settings| {
            let (config, names) = (MetadataCache::for_test(Default::default(), settings).config(), ["a".into()].into());
            let topic = &requests(&names, &config)[0][0];
            (topic.num_partitions, topic.replication_factor)
        };
        assert_eq!(sizes(&[]), (-1, -1));
        assert_eq!(sizes(&["num.partitions=4", "default.replication.factor=3"]), (4, 3));
    }

    #[test]
    fn a_repeated_error_is_logged_once_a_minute() {
        let (mut errors, start) = (LoggedErrors::default(), Instant::now());
        let mut line =
            |name: &str, code, seconds| errors.line(name, code, "", start + Duration::from_secs(seconds)).is_some();
        let (factor, name) = (ErrorCode::INVALID_REPLICATION_FACTOR, ErrorCode::INVALID_TOPIC_EXCEPTION);
        assert!(line("a", factor, 0) && !line("a", factor, 59) && line("a", name, 59) && line("b", factor, 59));
        assert!(line("a", factor, 60) && !line("b", factor, 60));
        assert!(!line("c", ErrorCode::TOPIC_ALREADY_EXISTS, 60));
        let logged = (0..2 * MAX_LOGGED_ERRORS).filter(|topic| line(&topic.to_string(), factor, 200)).count();
        assert_eq!(logged, MAX_LOGGED_ERRORS);
        let text = LoggedErrors::default().line("__consumer_offsets", factor, "Unable to replicate.", start);
        let expected = "Auto topic creation failed for __consumer_offsets with error 'INVALID_REPLICATION_FACTOR': \
                        Unable to replicate.";
        assert_eq!(text.unwrap(), expected);
    }

    #[test]
    fn the_queue_of_names_is_bounded() {
        let topics = AutoTopics::default();
        let names: Vec<String> = (0..2 * MAX_RECORDS).map(|number| number.to_string()).collect();
        topics.queue(names.iter().map(String::as_str), || None);
        topics.create_internal("another");
        assert_eq!(topics.names.lock().len(), MAX_RECORDS);
    }
}
