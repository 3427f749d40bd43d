//! The features that a week may use. To add one, implement [`Feature`] and list it in [`ALL`].

mod application;
mod healing;
mod jobs;
mod policies;
mod queue;
mod settings;
mod store;
mod stream;
mod table;
mod topics;

use milena_client::Acks;

use super::Week;
use super::events::Event;
use crate::cluster::NO_SYNCS;
use crate::relay;
pub(super) use stream::Stream;

/// A feature in use, with its clients. It reports harm to the week's journal, or panics.
pub(super) trait Feature {
    /// Called each morning, while the cluster is healthy.
    fn prepare(&mut self, _: &mut Week<'_>, _: &Event) {}

    /// Called during a day's event. Letting time pass would prolong the fault, so use [`Week::spawn_task`].
    fn act(&mut self, _: &mut Week<'_>) {}

    /// Waits for the clients, and checks their records.
    fn finish(self: Box<Self>, _: &mut Week<'_>) {}
}

/// A feature that consists of properties.
impl Feature for () {}

/// How a feature is switched on.
pub(super) struct Switch {
    pub(super) name: &'static str,
    /// Its share of the weeks.
    pub(super) percent: u64,
    /// For all nodes. None may change a timeout or a rule of failover.
    pub(super) properties: &'static [&'static str],
    pub(super) start: fn(&mut Week<'_>) -> Box<dyn Feature>,
}

/// With the default of 50 partitions each, these topics are most of a run's cost.
const SMALL_INTERNAL_TOPICS: &[&str] = &[
    "offsets.topic.num.partitions=3",
    "transaction.state.log.num.partitions=3",
    "share.coordinator.state.topic.num.partitions=2",
    "rlmm.config.remote.log.metadata.topic.num.partitions=1",
];
/// A day lasts seconds, and should see some rounds of the background work.
const FREQUENT_MAINTENANCE: &[&str] = &[
    "log.initial.task.delay.ms=1000",
    "log.retention.check.interval.ms=4000",
    "log.cleaner.backoff.ms=3000",
    "log.roll.ms=20000",
    "remote.log.manager.task.interval.ms=4000",
];
/// The simulated store stands in for the URL.
pub(super) const STORE: &str = "milena.remote.storage.url=file:///bucket";
/// For the ACLs and the share group that the restores at the end of such a week must bring.
const RESTORED_STATE: &str = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                              super.users=User:ANONYMOUS\nshare.coordinator.state.topic.num.partitions=1";

/// They start in this order, so the later ones apply to the topics of the earlier ones. Most weeks have neither acks=0 nor
/// acks=1, because those keep their brokers from being replaced early.
pub(super) const ALL: &[Switch] = &[
    Switch { name: "small internal topics", percent: 95, properties: SMALL_INTERNAL_TOPICS, start: |_| Box::new(()) },
    Switch { name: "frequent maintenance", percent: 80, properties: FREQUENT_MAINTENANCE, start: |_| Box::new(()) },
    Switch { name: "no syncs", percent: 15, properties: &[NO_SYNCS], start: |_| Box::new(()) },
    Switch { name: "acks=all", percent: 70, properties: &[], start: |week| stream::start(week, "acks-all", Acks::All) },
    Switch { name: "acks=1", percent: 30, properties: &[], start: |week| stream::start(week, "acks-1", Acks::Leader) },
    Switch { name: "acks=0", percent: 25, properties: &[], start: |week| stream::start(week, "acks-0", Acks::None) },
    Switch { name: "two replicas", percent: 25, properties: &[], start: stream::start_with_two_replicas },
    Switch { name: "transactions", percent: 50, properties: &[], start: jobs::start_transactions },
    Switch { name: "offset commits", percent: 35, properties: &[], start: jobs::start_commits },
    Switch { name: "an application", percent: 20, properties: &[], start: application::start },
    Switch { name: "a job queue", percent: 20, properties: &[], start: queue::start },
    Switch { name: "compaction", percent: 50, properties: &[], start: table::start },
    Switch { name: "retention", percent: 20, properties: &[], start: topics::start_retention },
    Switch { name: "short-lived topics", percent: 60, properties: &[], start: topics::start_churn },
    Switch { name: "tiering", percent: 30, properties: &[STORE, RESTORED_STATE], start: store::start_tiering },
    Switch {
        name: "the relay",
        percent: 25,
        properties: &[STORE, RESTORED_STATE, relay::PROPERTIES],
        start: store::start_relay,
    },
    Switch { name: "policies", percent: 40, properties: policies::PROPERTIES, start: |_| Box::new(policies::Policies) },
    Switch { name: "healing", percent: 40, properties: &[], start: healing::start },
    Switch { name: "throttles", percent: 40, properties: &[], start: settings::start_throttles },
    Switch { name: "config changes", percent: 50, properties: &[], start: |_| Box::new(settings::ConfigChanges) },
    Switch {
        name: "two log directories",
        percent: 25,
        properties: &["log.dirs=/data,/second"],
        start: |_| Box::new(settings::LogDirMoves),
    },
];
