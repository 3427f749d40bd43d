//! Who writes and reads which topic, from the reports of Milena's brokers.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use milena_client::{Admin, Error, Target, check};
use milena_protocol::messages::DescribeLogDirsRequest;
use milena_protocol::messages::describe_log_dirs_request::ClientQuery;
use milena_protocol::messages::describe_log_dirs_response::{ClientReport, ClientRow};
use milena_protocol::{ApiKey, ErrorCode};
use milena_records::Compression;

use crate::cluster_state::{is_denied, with_fenced};
use crate::{brokers, time};

/// A client is failing if it had an error this shortly before its last request.
const FAILING_MS: i64 = 5 * 60_000;
/// A broker's clock for its clients ticks every 5 s.
const NOW_MS: i64 = 7000;
/// A broker keeps this much of each text.
const MAX_TEXT_BYTES: usize = 256;

/// Selects rows. Each text must match as a whole.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// The topic's name.
    pub topic: Option<String>,
    /// The principal's name.
    pub user: Option<String>,
    /// The client id.
    pub client_id: Option<String>,
    /// Only the rows that [are failing](Usage::is_failing).
    pub is_failing: bool,
}

/// What a client does with a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Produce, with this `acks`.
    Writes(i16),
    /// Fetch.
    Reads,
    /// ShareFetch.
    ReadsShared,
    /// A failed login.
    LogsIn,
}

impl Activity {
    /// Such as `writes acks=all`.
    pub fn text(self) -> String {
        match self {
            Self::Writes(_) => format!("writes acks={}", self.acks().unwrap_or_default()),
            Self::Reads => "reads".to_owned(),
            Self::ReadsShared => "reads (share)".to_owned(),
            Self::LogsIn => "logs in".to_owned(),
        }
    }

    /// A producer's setting.
    pub fn acks(self) -> Option<&'static str> {
        match self {
            Self::Writes(0) => Some("0"),
            Self::Writes(1) => Some("1"),
            Self::Writes(_) => Some("all"),
            Self::Reads | Self::ReadsShared | Self::LogsIn => None,
        }
    }
}

/// What distinguishes a row. Its texts are the client's own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Client {
    /// `None` for failed logins, and for the failures at topics that are unknown or denied.
    pub topic: Option<String>,
    /// What it does there.
    pub activity: Activity,
    /// The principal's name. Empty for a failed login that names no known user.
    pub user: String,
    /// The client id of the connection's first request.
    pub client_id: String,
    /// The TCP peer.
    pub host: String,
    /// Its name and version, unless it has sent none.
    pub software: Option<String>,
}

impl Client {
    /// Whether the row counts failed logins.
    pub fn is_login(&self) -> bool {
        self.activity == Activity::LogsIn
    }

    /// `None` for a failed login whose name the broker does not know, and so does not show.
    pub fn known_user(&self) -> Option<&str> {
        (!self.user.is_empty()).then_some(self.user.as_str())
    }
}

/// The sums of a row, and the settings of its last request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Of the batches that were written or sent.
    pub bytes: i64,
    /// Written.
    pub records: i64,
    /// Written.
    pub batches: i64,
    /// The partitions that have failed in a request.
    pub errors: i64,
    /// The last of those, with its age in ms.
    pub last_error: Option<(ErrorCode, i64)>,
    /// The age of the last request.
    pub seen_age_ms: i64,
    /// Of Produce, Fetch or ShareFetch.
    pub api_version: i16,
    /// The listener's name.
    pub listener: String,
    /// A producer's codec.
    pub codec: Option<Compression>,
    /// Whether a producer has an id.
    pub is_idempotent: bool,
    /// Whether it writes in transactions.
    pub is_transactional: bool,
}

impl Usage {
    /// Whether it had an error within five minutes of its last request, so that a job which has given up counts too.
    pub fn is_failing(&self) -> bool {
        self.last_error.is_some_and(|(_, age_ms)| age_ms - self.seen_age_ms <= FAILING_MS)
    }

    /// Whether it has sent a request within five minutes.
    pub fn is_active(&self) -> bool {
        self.seen_age_ms <= FAILING_MS
    }

    /// `now`, or an age such as `2m`.
    pub fn seen(&self) -> String {
        if self.seen_age_ms < NOW_MS { "now".to_owned() } else { time::age(self.seen_age_ms) }
    }

    fn add(&mut self, row: &ClientRow<'_>) {
        self.bytes = self.bytes.saturating_add(row.bytes);
        self.records = self.records.saturating_add(row.records);
        self.batches = self.batches.saturating_add(row.batches);
        self.errors = self.errors.saturating_add(row.errors);

        if row.last_error != 0 && self.last_error.is_none_or(|(_, age_ms)| row.error_age_ms < age_ms) {
            self.last_error = Some((ErrorCode(row.last_error), row.error_age_ms));
        }
        let is_newest = row.seen_age_ms <= self.seen_age_ms;
        if is_newest {
            self.seen_age_ms = row.seen_age_ms;
            self.api_version = row.api_version;
            self.listener = row.listener.to_string();
        }
        // A broker that is not the leader reads no batch.
        if row.codec >= 0 && (is_newest || self.codec.is_none()) {
            self.codec = Compression::from_id(row.codec.into());
            self.is_idempotent = row.is_idempotent;
            self.is_transactional = row.is_transactional;
        }
    }
}

/// How far a broker's report goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// It has reported.
    Watched {
        /// The time that it covers.
        ms: i64,
        /// The rows for which it had no memory.
        dropped_rows: i64,
        /// The rows that did not fit into its response.
        omitted_rows: i64,
    },
    /// It runs Kafka or an earlier release.
    Unsupported,
    /// It is fenced, or did not respond.
    Unresponsive,
}

/// The clients of a cluster, with the brokers added up.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Sorted by topic.
    pub rows: Vec<(Client, Usage)>,
    /// By broker.
    pub coverage: BTreeMap<i32, Coverage>,
}

impl Report {
    /// Asks all brokers at the same time.
    ///
    /// # Errors
    /// The cluster cannot be described, or the login lacks Describe on it.
    pub async fn read(admin: &Admin, filter: &Filter) -> Result<Self, Error> {
        let all = with_fenced(admin).await?.brokers;
        let running = Vec::from_iter(all.iter().filter(|it| !it.fenced && !admin.skips(it.id)).map(|it| it.id));
        let mut report = Self::read_from(admin, &running, filter).await?;
        for broker in all {
            report.coverage.entry(broker.id).or_insert(Coverage::Unresponsive);
        }
        Ok(report)
    }

    /// Asks only these brokers.
    ///
    /// # Errors
    /// The login lacks Describe on the cluster.
    pub async fn read_from(admin: &Admin, brokers: &[i32], filter: &Filter) -> Result<Self, Error> {
        let [topic, user, client_id] = [&filter.topic, &filter.user, &filter.client_id]
            .map(|text| text.as_ref().map(|text| text[..text.floor_char_boundary(MAX_TEXT_BYTES)].into()));
        let clients = Some(ClientQuery { topic, user, client_id, prefers_errors: filter.is_failing });
        let request = DescribeLogDirsRequest { topics: Some(Vec::new()), clients, ..Default::default() };
        let calls = brokers.iter().map(|&id| admin.client().call(Target::Broker(id), &request).once().reply());
        let replies = join_all(Vec::from_iter(calls)).await;

        let mut rows = BTreeMap::new();
        let mut coverage = BTreeMap::new();
        for (&broker, reply) in brokers.iter().zip(replies) {
            let added = reply.and_then(|reply| {
                let response = reply.decode()?;
                check(response.error_code, None)?;
                Ok(response.clients.as_ref().map_or(Coverage::Unsupported, |report| add(&mut rows, report)))
            });
            let covered = match added {
                _ if is_denied(&added) => added?,
                Err(Error::UnsupportedVersion { .. }) => Coverage::Unsupported,
                other => other.unwrap_or(Coverage::Unresponsive),
            };
            coverage.insert(broker, covered);
        }

        rows.retain(|_, usage: &mut Usage| !filter.is_failing || usage.is_failing());
        Ok(Self { rows: rows.into_iter().collect(), coverage })
    }

    /// Since when the brokers have watched, if any does.
    pub fn scope(&self) -> Option<String> {
        let mut by_time = BTreeMap::<String, (i64, Vec<i32>)>::new();
        for (id, coverage) in &self.coverage {
            if let Coverage::Watched { ms, .. } = *coverage {
                by_time.entry(time::age(ms)).or_insert((ms, Vec::new())).1.push(*id);
            }
        }
        let mut times = Vec::from_iter(by_time);
        times.sort_by_key(|(_, (ms, _))| *ms);

        let times = Vec::from_iter(times.iter().map(|(age, (_, ids))| format!("{age} on {}", brokers(ids))));
        (!times.is_empty()).then(|| {
            format!("These are the clients of the last {}. An absent client may still exist.", times.join("; "))
        })
    }

    /// One sentence for each reason why clients may be missing.
    pub fn gaps(&self) -> Vec<String> {
        let ids = |wanted| Vec::from_iter(self.coverage.iter().filter(|(_, it)| **it == wanted).map(|(id, _)| *id));
        let mut gaps = Vec::new();
        for (coverage, cause) in [
            (Coverage::Unsupported, "Kafka and earlier releases of Milena list none"),
            (Coverage::Unresponsive, "no response"),
        ] {
            let ids = ids(coverage);
            if !ids.is_empty() {
                gaps.push(format!("the clients of {} are missing: {cause}", brokers(&ids)));
            }
        }

        for (id, coverage) in &self.coverage {
            let Coverage::Watched { dropped_rows, omitted_rows, .. } = *coverage else { continue };
            if dropped_rows > 0 {
                gaps.push(format!("broker {id} has dropped {dropped_rows} rows at its memory limit"));
            }
            if omitted_rows > 0 {
                gaps.push(format!(
                    "broker {id} has left out {omitted_rows} older rows; select a topic, a user or a client id"
                ));
            }
        }
        gaps
    }
}

/// The number of clients in these rows. One has a row for each topic and activity.
pub fn count<'a>(rows: impl IntoIterator<Item = &'a (Client, Usage)>) -> usize {
    rows.into_iter().map(|(client, _)| (&client.user, &client.client_id, &client.host)).collect::<BTreeSet<_>>().len()
}

fn add(rows: &mut BTreeMap<Client, Usage>, report: &ClientReport<'_>) -> Coverage {
    let unless_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    for row in &report.rows {
        let activity = match ApiKey(row.api_key) {
            ApiKey::PRODUCE => Activity::Writes(row.acks),
            ApiKey::SHARE_FETCH => Activity::ReadsShared,
            ApiKey::SASL_AUTHENTICATE => Activity::LogsIn,
            _ => Activity::Reads,
        };
        let client = Client {
            topic: unless_empty(&row.topic),
            activity,
            user: row.user.to_string(),
            client_id: row.client_id.to_string(),
            host: row.host.to_string(),
            software: unless_empty(&row.software),
        };
        rows.entry(client).or_insert_with(|| Usage { seen_age_ms: i64::MAX, ..Usage::default() }).add(row);
    }
    Coverage::Watched { ms: report.watched_ms, dropped_rows: report.dropped_rows, omitted_rows: report.omitted_rows }
}
