//! Reads and changes this cluster: this broker directly, and the others by requests.

mod groups;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use milena_config::mirror::{Mirror, State};
use milena_metadata::{ApiError, Configs, Image, Topics};
use milena_peers::topic_client::{Route, TopicClient};
use milena_protocol::messages::describe_log_dirs_request::{DescribeLogDirsRequest, MirrorQuery};
use milena_protocol::messages::describe_log_dirs_response::CopiedTopic;
use milena_protocol::messages::incremental_alter_configs_request::{MirrorChange, TopicChange};
use milena_protocol::{ErrorCode, Request};
use milena_rpc::{Response, RpcError};
use milena_types::BrokerId;
use tokio::time::timeout;

use super::view::{self, ByTopic, View};
use crate::context::Context;

const TIMEOUT: Duration = Duration::from_secs(5);
/// Limit on the topics of one change. Each may have a dozen records.
const MAX_CHANGED: usize = 400;
const DESCRIBE_LOG_DIRS_VERSION: i16 = 4;
const RIGHT: &str = "allow the brokers' principal Describe on this cluster";

pub(super) struct Target<'a> {
    pub context: &'a Context,
    client: TopicClient,
    /// With the metadata that it was built from. Comparing unchanged metadata takes constant time.
    view: RefCell<(Configs, Topics, Rc<View>)>,
    /// The brokers that have denied the last request for a report.
    deniers: RefCell<BTreeSet<BrokerId>>,
}

/// A partition as its leader reports it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Log {
    pub high_watermark: i64,
    pub last_stable_offset: i64,
    /// Whether the source's log is known to continue this one.
    pub is_current: bool,
    pub is_sealed: bool,
}

/// By partition. `None` without a report.
pub(super) type Logs = ByTopic<Vec<Option<Log>>>;

impl<'a> Target<'a> {
    pub(super) fn new(context: &'a Context) -> Self {
        let client = TopicClient::new(&context.host.env, &context.host.metadata, "mirror-sync", Route::Listener);
        Self { context, client, view: RefCell::default(), deniers: RefCell::default() }
    }

    pub(super) fn view(&self) -> Rc<View> {
        let image = self.context.host.metadata.image();
        let (configs, topics, view) = &mut *self.view.borrow_mut();
        if configs != image.configs() || topics != image.topics() {
            *view = Rc::new(view::of(&image, &self.context.name));
        }
        configs.clone_from(image.configs());
        topics.clone_from(image.topics());
        Rc::clone(view)
    }

    /// The mirror's settings in the latest metadata. Those of the context follow a moment later.
    pub(super) fn stored_mirror(&self) -> Mirror {
        let cluster = self.context.host.metadata.image().configs().cluster().map(Mirror::all);
        cluster.and_then(|mut mirrors| mirrors.remove(&self.context.name)).unwrap_or_default()
    }

    pub(super) fn is_local(&self, broker: BrokerId) -> bool {
        broker == self.context.host.metadata.node.id
    }

    pub(super) async fn call<R: Request>(
        &self,
        broker: BrokerId,
        request: &R,
        max_version: i16,
    ) -> Result<Response<R>, RpcError> {
        timeout(TIMEOUT, self.client.call(broker, request, max_version))
            .await
            .map_err(|_| ErrorCode::REQUEST_TIMED_OUT)?
    }

    /// Gives a change some time to reach this broker.
    pub(super) async fn await_image(&self, condition: impl Fn(&Image) -> bool) {
        _ = timeout(TIMEOUT, self.context.host.metadata.wait_until(condition)).await;
    }

    /// The partitions of the topics in some states. Only a report in the view's leader epoch counts: a promotion
    /// appends offsets that the source does not have, and a rejoin removes some.
    pub(super) async fn logs(&self, view: &View, has_state: fn(State) -> bool) -> Logs {
        let topics = view.values().filter(|topic| has_state(topic.state));
        let mut leaders = BTreeSet::new();
        leaders.extend(topics.clone().flat_map(|topic| &topic.leaders).filter_map(|(leader, _)| *leader));
        let mut logs =
            topics.map(|topic| (Arc::clone(&topic.name), vec![None; topic.leaders.len()])).collect::<BTreeMap<_, _>>();
        let has_local = leaders.remove(&self.context.host.metadata.node.id);
        let name = self.context.name.as_str();
        let query = MirrorQuery { name: name.into(), include_partitions: true, ..Default::default() };
        let request = DescribeLogDirsRequest { mirrors: Some(query), ..Default::default() };
        let responses = join_all(leaders.iter().map(|id| self.call(*id, &request, DESCRIBE_LOG_DIRS_VERSION))).await;
        for (id, response) in leaders.iter().zip(&responses) {
            let Some(response) = response.as_ref().ok().and_then(|it| it.decode().ok()) else { continue };
            if response.error_code != ErrorCode::CLUSTER_AUTHORIZATION_FAILED.0 {
                self.deniers.borrow_mut().remove(id);
            } else if self.deniers.borrow_mut().insert(*id) {
                tracing::error!(
                    mirror = name,
                    broker = id.0,
                    "a broker denies its report, so no offset is copied and no promotion ends; {RIGHT}"
                );
            }
            let Some(report) = response.mirrors else { continue };
            report.mirrors.iter().filter(|it| it.name == name).for_each(|it| add_logs(&mut logs, view, &it.topics));
        }
        if has_local {
            add_logs(&mut logs, view, &self.context.status.copied_topics());
        }
        logs
    }

    /// Why a leader's partitions have no report, if only the user can end that.
    pub(super) fn denial(&self, view: &View) -> Option<String> {
        let read_only = view.values().filter(|it| it.state.is_mirrored() || it.state == State::Promoting);
        let leads =
            |id: &&BrokerId| read_only.clone().flat_map(|it| &it.leaders).any(|(leader, _)| *leader == Some(**id));
        self.deniers.borrow().iter().find(leads).map(|id| format!("broker {id} denies its report; {RIGHT}"))
    }

    /// Applies independent changes, and returns the topics whose change has failed. One that another change has
    /// overtaken is no failure: it is decided again.
    pub(super) async fn change(&self, changes: Vec<TopicChange<'static>>) -> Vec<(String, ApiError)> {
        let mut failed = Vec::new();
        let mut batches: Vec<_> = changes.chunks(MAX_CHANGED).collect();
        while let Some(batch) = batches.pop() {
            let change =
                MirrorChange { name: self.context.name.clone().into(), topics: batch.to_vec(), ..Default::default() };
            match self.context.host.change(change).await {
                Ok(()) => {}
                Err(error) if error.code == ErrorCode::INVALID_UPDATE_VERSION => {}
                Err(error)
                    if matches!(error.code, ErrorCode::INVALID_CONFIG | ErrorCode::POLICY_VIOLATION)
                        && batch.len() > 1 =>
                {
                    batches.extend(batch.chunks(batch.len().div_ceil(2)));
                }
                Err(error) => failed.extend(batch.iter().map(|topic| (topic.name.to_string(), error.clone()))),
            }
        }
        failed
    }
}

fn add_logs(logs: &mut Logs, view: &View, reported: &[CopiedTopic<'_>]) {
    for topic in reported {
        let Some((logs, local)) = logs.get_mut(&*topic.name).zip(view.get(&*topic.name)) else { continue };
        for it in &topic.partitions {
            let index = it.partition as usize;
            if local.leaders.get(index).is_some_and(|(_, epoch)| epoch.0 == it.leader_epoch) {
                logs[index] = Some(Log {
                    high_watermark: it.high_watermark,
                    last_stable_offset: it.last_stable_offset,
                    is_current: it.is_current,
                    is_sealed: it.is_sealed,
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::describe_log_dirs_response::CopiedPartition;

    use super::*;
    use crate::sync::view::LocalTopic;

    #[test]
    fn only_a_report_in_the_known_leader_epoch_counts() {
        let view = View::from([("t".into(), LocalTopic::for_test("t", State::Following, 3))]);
        let mut logs = Logs::from([("t".into(), vec![None; 3])]);
        let partitions = [(0, 99), (1, 100), (2, 101), (3, 100), (-1, 100)]
            .map(|(partition, leader_epoch)| CopiedPartition { partition, leader_epoch, ..Default::default() });
        add_logs(&mut logs, &view, &[CopiedTopic { name: "t".into(), partitions: partitions.into() }]);
        assert_eq!(logs["t"].iter().map(Option::is_some).collect::<Vec<_>>(), [false, true, false]);
    }
}
