//! The bytes that replication sends between racks, and the state of the relay. They come from a tagged field of
//! DescribeLogDirs, so Kafka's brokers report nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use indicatif::HumanBytes;
use milena_client::{Admin, Target};
use milena_protocol::messages::DescribeLogDirsRequest;
use milena_protocol::messages::describe_log_dirs_request::RelayQuery;
use milena_protocol::messages::describe_log_dirs_response::RelayReport;
pub use milena_types::Route;

use crate::abbreviate;
use crate::tiers::unless_empty;

/// The topic's setting, and the brokers' default for it.
pub const KEYS: [&str; 2] = ["milena.relay.enable", "milena.log.relay.enable"];
/// The reports are an addition to other output, which must not wait long for them.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The bytes of a topic for its followers in other racks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Whether the topic has the relay.
    pub is_enabled: bool,
    /// By [`Route`].
    pub bytes: [u64; Route::ALL.len()],
}

impl Traffic {
    /// The bytes of one route.
    pub fn of(&self, route: Route) -> u64 {
        self.bytes[route as usize]
    }

    /// The bytes that did not go through the store.
    pub fn direct(&self) -> u64 {
        self.bytes[1..].iter().copied().fold(0, u64::saturating_add)
    }

    /// Such as `9.00 GiB through the store, 2.00 MiB directly (2.00 MiB while uploads failed)`.
    pub fn summary(&self) -> String {
        let reasons = Route::ALL.into_iter().filter(|route| self.of(*route) > 0).filter_map(|route| {
            let reason = match route {
                Route::Store => return None,
                Route::Off => "without the relay",
                Route::Small => "too small for an object",
                Route::CatchUp => "around a switch, an election or a catch-up",
                Route::UploadFailed => "while uploads failed",
                Route::DownloadFailed => "while downloads failed",
            };
            Some(format!("{} {reason}", HumanBytes(self.of(route))))
        });
        let reasons = unless_empty(&Vec::from_iter(reasons).join(", ")).map(|text| format!(" ({text})"));
        let [stored, direct] = [self.of(Route::Store), self.direct()].map(HumanBytes);
        format!("{stored} through the store, {direct} directly{}", reasons.unwrap_or_default())
    }
}

/// The report of a Milena broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BrokerReport {
    /// Whether it has an object store.
    pub has_store: bool,
    /// Whether it sends consumers to a replica in their rack.
    pub has_selector: bool,
    /// Why its uploads and why its downloads pause. It can be any text.
    pub problems: [Option<String>; 2],
    /// The time since its start.
    pub elapsed: Duration,
    /// What it has sent as a leader in that time.
    pub topics: BTreeMap<String, Traffic>,
}

impl BrokerReport {
    fn new(report: RelayReport<'_>) -> Self {
        let topics = report.topics.iter().map(|topic| {
            let bytes = std::array::from_fn(|route| topic.bytes.get(route).map_or(0, |bytes| bytes.unsigned_abs()));
            (topic.name.to_string(), Traffic { is_enabled: topic.is_enabled, bytes })
        });
        Self {
            has_store: report.has_store,
            has_selector: report.has_selector,
            problems: [&report.upload_problem, &report.download_problem].map(|text| unless_empty(text)),
            elapsed: Duration::from_millis(report.elapsed_ms.unsigned_abs().max(1)),
            topics: topics.collect(),
        }
    }
}

/// What is known of a cluster's brokers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reports {
    /// The rack of each unfenced broker.
    pub racks: BTreeMap<i32, Option<String>>,
    /// The brokers that have reported in time.
    pub brokers: BTreeMap<i32, BrokerReport>,
}

impl Reports {
    /// Asks each broker once about a topic, or about all. Without racks it asks none, unless the relay `is_wanted`.
    pub async fn read(admin: &Admin, topic: Option<&str>, is_wanted: bool) -> Self {
        let admin = admin.within(TIMEOUT);
        let brokers = admin.describe_cluster().await.into_iter().flat_map(|cluster| cluster.brokers);
        let racks = brokers.map(|it| (it.id, it.rack.filter(|rack| !rack.is_empty()))).collect::<BTreeMap<_, _>>();
        let asks = is_wanted || racks.values().any(Option::is_some);
        let relay = Some(RelayQuery { topic: topic.unwrap_or_default().into() });
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), relay, ..Default::default() };
        let ids = Vec::from_iter(racks.keys().copied().filter(|id| asks && !admin.skips(*id)));
        let calls =
            Vec::from_iter(ids.iter().map(|id| admin.client().call(Target::Broker(*id), &request).once().reply()));
        let replies = join_all(calls).await.into_iter().zip(ids);
        let brokers =
            replies.filter_map(|(reply, id)| Some((id, BrokerReport::new(reply.ok()?.decode().ok()?.relay?))));
        Self { racks, brokers: brokers.collect() }
    }

    /// The sum over all brokers; `None` for a topic that has neither the relay nor traffic between racks.
    pub fn traffic(&self, topic: &str) -> Option<Traffic> {
        self.brokers.values().filter_map(|broker| broker.topics.get(topic).copied()).reduce(|one, other| Traffic {
            is_enabled: one.is_enabled || other.is_enabled,
            bytes: Route::ALL.map(|route| one.of(route).saturating_add(other.of(route))),
        })
    }

    /// The reporting brokers that `selects` accepts, unless there is none.
    pub(crate) fn named(&self, selects: impl Fn(i32, &BrokerReport) -> bool) -> Option<String> {
        let ids = Vec::from_iter(self.brokers.iter().filter(|(id, it)| selects(**id, it)).map(|(id, _)| id));
        let noun = if ids.len() == 1 { "broker" } else { "brokers" };
        (!ids.is_empty()).then(|| format!("{noun} {}", abbreviate(ids)))
    }

    /// What keeps the records of relayed topics from going through the store, each with its remedy.
    pub fn obstacles(&self) -> Vec<(String, &'static str)> {
        let mut found = Vec::new();
        if let Some(ids) = self.named(|id, _| self.racks[&id].is_none()).filter(|_| self.racks.len() > 1) {
            found.push((format!("the relay needs a rack on {ids}"), "Set broker.rack to each broker's zone."));
        }
        if let Some(ids) = self.named(|_, broker| !broker.has_store) {
            let remedy = "Start all brokers with the same --remote-storage URL.";
            found.push((format!("the relay needs a store on {ids}"), remedy));
        }
        for (at, transfers) in ["uploads", "downloads"].into_iter().enumerate() {
            let first = self.brokers.values().find_map(|broker| broker.problems[at].as_ref());
            if let Some((ids, first)) = self.named(|_, broker| broker.problems[at].is_some()).zip(first) {
                let remedy = "Writes go on directly, at the ordinary price. Check the store and the way to it; the relay \
                              resumes by itself.";
                found.push((format!("the relay's {transfers} fail on {ids}: {first}"), remedy));
            }
        }
        found
    }
}
