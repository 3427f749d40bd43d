//! How long a share group makes its records wait: before their first delivery, and between the others. And which
//! partitions take no new record because of that.

use std::collections::BTreeMap;
use std::fmt;

use milena_client::{Admin, Error, Target, TopicPartition};
use milena_config::Overrides;
use milena_config::alter::Resource;
use milena_config::group_key::{SHARE_DELIVERY_COUNT_LIMIT, SHARE_DELIVERY_DELAY_MS, SHARE_RETRY_BACKOFF_MS};
use milena_protocol::messages::describe_log_dirs_response::StoppedShare;

use crate::configs::describe;
use crate::{enumerate, time};

/// A group's settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Waits {
    /// Before the first delivery.
    pub delay_ms: i64,
    /// After the first, second and later deliveries. The last one repeats.
    pub backoff_ms: Vec<i64>,
    delivery_limit: usize,
}

impl Waits {
    /// The waits of the groups that have any. Kafka and earlier releases, whose leaders do not wait, report none.
    ///
    /// # Errors
    /// The broker does not respond.
    pub async fn read(admin: &Admin, broker: Target<'_>, groups: &[String]) -> Result<BTreeMap<String, Self>, Error> {
        let keys = [SHARE_DELIVERY_DELAY_MS.name, SHARE_RETRY_BACKOFF_MS.name, SHARE_DELIVERY_COUNT_LIMIT.name];
        let mut all = BTreeMap::new();
        for (group, configs) in describe(admin, broker, Resource::Group, groups, &keys).await? {
            all.extend(Self::parse(&configs).map(|waits| (group, waits)));
        }
        Ok(all)
    }

    /// The waits of one group, if it has any and the login may read its configs.
    pub async fn of_group(admin: &Admin, group: &str) -> Option<Self> {
        Self::read(admin, Target::Any, &[group.to_owned()]).await.ok()?.remove(group)
    }

    fn parse(configs: &Overrides) -> Option<Self> {
        let text = |name| configs.get(name).map_or("", String::as_str);
        let waits = Self {
            delay_ms: text(SHARE_DELIVERY_DELAY_MS.name).parse().unwrap_or(0),
            backoff_ms: text(SHARE_RETRY_BACKOFF_MS.name).split(',').filter_map(|ms| ms.parse().ok()).collect(),
            delivery_limit: text(SHARE_DELIVERY_COUNT_LIMIT.name).parse().unwrap_or(0),
        };
        (waits.delay_ms > 0 || !waits.backoff_ms.is_empty()).then_some(waits)
    }

    /// The wait after each delivery but the last.
    fn retries(&self) -> impl Iterator<Item = i64> {
        let repeated = self.backoff_ms.last().into_iter().cycle();
        self.backoff_ms.iter().chain(repeated).take(self.delivery_limit.saturating_sub(1)).copied()
    }

    /// How old a record is at its last delivery, at least.
    pub fn total_ms(&self) -> i64 {
        self.retries().fold(self.delay_ms, i64::saturating_add)
    }

    /// Such as `a new record waits 15m; a failed one waits 1s, 10s between its 3 deliveries`.
    pub fn text(&self) -> String {
        let mut parts = Vec::new();
        if self.delay_ms > 0 {
            parts.push(format!("a new record waits {}", exact(self.delay_ms)));
        }
        if !self.backoff_ms.is_empty() {
            let waits = enumerate(self.retries().map(exact));
            parts.push(format!("a failed record waits {waits} between its {} deliveries", self.delivery_limit));
        }
        parts.join("; ")
    }
}

/// The partitions of a share group on one broker that one limit keeps from taking new records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stopped {
    /// The group id.
    pub group: String,
    /// The first of them.
    pub first: TopicPartition,
    /// Their number.
    pub count: i32,
    /// The limit, as a clause.
    pub reason: String,
    /// What to do about it.
    pub advice: String,
}

impl Stopped {
    pub(crate) fn new(report: &StoppedShare<'_>) -> Self {
        Self {
            group: report.group.to_string(),
            first: TopicPartition::new(&*report.topic, report.partition),
            count: report.count,
            reason: report.reason.to_string(),
            advice: report.advice.to_string(),
        }
    }
}

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, reason, .. } = self;
        match self.count - 1 {
            0 => write!(f, "{first} takes no new record: {reason}"),
            others => write!(f, "{first} and {others} more take no new record: {reason}"),
        }
    }
}

fn exact(ms: i64) -> String {
    if ms % 1000 == 0 { time::age(ms) } else { format!("{ms}ms") }
}
