//! A source and a target, and the state of the mirror between them. A mirror is named after its source's domain.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_client::{Client, Error, Target};
use milena_config::Overrides;
use milena_config::mirror::{self, State, TopicMirror};
use milena_protocol::messages::DescribeLogDirsRequest;
use milena_protocol::messages::describe_log_dirs_request::MirrorQuery;
use milena_sim::{LinkFault, Simulation};

use super::await_value;
use super::site::Site;
use crate::topology::id;
use crate::workload::client;

#[derive(Clone, Copy)]
pub(super) struct Link<'a> {
    pub(super) source: &'a Site,
    pub(super) target: &'a Site,
}

/// One broker's report on a mirror.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) topics: BTreeMap<String, TopicMirror>,
    /// Each halted partition with its reason.
    pub(super) halts: Vec<String>,
    /// The age of "complete as of".
    pub(super) age: Option<Duration>,
    /// All of the status, as text.
    pub(super) status: String,
}

impl Report {
    pub(super) async fn read(client: &Client, broker: Target<'_>, name: &str) -> Result<Self, Error> {
        let query = MirrorQuery { name: name.into(), include_metadata: true, include_partitions: true };
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), mirrors: Some(query), ..Default::default() };
        let read = client.call(broker, &request).within(Duration::from_secs(2)).read(|response| {
            let all = response.mirrors.expect("the broker has mirroring");
            let mut report = Self { status: format!("{:?}", all.mirrors), ..Self::default() };
            for topic in &all.topics {
                let keys: Overrides = topic.keys.iter().map(|it| (it.name.to_string(), it.value.to_string())).collect();
                report.topics.extend(TopicMirror::of(&keys).map(|state| (topic.name.to_string(), state)));
                report.halts.extend(mirror::halts(&keys).map(|(index, why)| format!("{}-{index}: {why}", topic.name)));
            }
            let complete_ms = all.mirrors.iter().find_map(|it| Some(it.sync.as_ref()?.complete_as_of_ms));
            report.age = complete_ms.filter(|ms| *ms >= 0).map(|ms| Duration::from_millis((all.now_ms - ms) as u64));
            Ok(report)
        });
        read.await
    }

    pub(super) fn state(&self, topic: &str) -> Option<State> {
        self.topics.get(topic).map(|topic| topic.state)
    }
}

impl Link<'_> {
    pub(super) fn reversed(self) -> Self {
        Self { source: self.target, target: self.source }
    }

    /// The reports of the target's running brokers. That of a broker which does not respond is empty.
    pub(super) fn reports(self, sim: &mut Simulation) -> Vec<Report> {
        let name = self.source.domain;
        let brokers = Vec::from_iter(self.target.nodes.iter().filter(|node| !sim.is_down(node)).map(|node| id(node)));
        self.target.block_on(sim, async move |clients| {
            let client = client(&clients);
            let mut reports = Vec::new();
            for broker in brokers {
                reports.push(Report::read(&client, Target::Broker(broker), name).await.unwrap_or_default());
            }
            reports
        })
    }

    pub(super) fn halts(self, sim: &mut Simulation) -> Vec<String> {
        self.reports(sim).remove(0).halts
    }

    /// Waits until all brokers have the topics in this state, and checks that nothing has halted.
    #[track_caller]
    pub(super) fn await_state(self, sim: &mut Simulation, topics: &[&str], state: State) {
        let is_reached =
            |report: &Report| !report.halts.is_empty() || topics.iter().all(|topic| report.state(topic) == Some(state));
        let reports = await_value(sim, |sim| self.reports(sim), |reports| reports.iter().all(is_reached));
        assert!(reports[0].halts.is_empty(), "a false halt: {:?}", reports[0].halts);
    }

    /// Waits until the target has reached the source's end offsets.
    #[track_caller]
    pub(super) fn await_copy(self, sim: &mut Simulation, topic: &str) {
        self.await_state(sim, &[topic], State::Following);
        let read =
            |sim: &mut Simulation| (self.source.ends(sim, topic), self.target.ends(sim, topic), self.reports(sim));
        await_value(sim, read, |(source, target, _)| source == target);
    }

    /// Waits until both clusters serve the same records, and checks the target's replicas.
    #[track_caller]
    pub(super) fn await_equal(self, sim: &mut Simulation, topic: &str) {
        self.await_copy(sim, topic);
        let read = |sim: &mut Simulation| [self.source, self.target].map(|site| site.read(sim, topic));
        await_value(sim, read, |[source, target]| source == target);
        self.target.check_replicas(sim);
        self.await_state(sim, &[topic], State::Following);
    }

    /// Disturbs all packets between the clusters.
    pub(super) fn disturb(self, sim: &mut Simulation, fault: LinkFault) {
        for source in self.source.nodes {
            for target in self.target.nodes {
                sim.disturb_link(source, target, fault);
                sim.disturb_link(target, source, fault);
            }
        }
    }
}
