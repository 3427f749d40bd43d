//! Lowers the defaults of the large buffers to fit a memory limit, sizes the [shares](milena_memory) of the others, and adds
//! up the values in effect.
//!
//! The buffers get five eighths of the limit, and one large request gets up to a quarter. The rest, and whatever they do
//! not use, is for partitions, the allocator's slack and the page cache.

use std::collections::BTreeMap;
use std::fmt;

use milena_memory::{SMALLEST_LIMIT, Use};

use super::BrokerConfig;
use crate::Overrides;
use crate::definition;
use crate::settings::MemoryLimit;
use crate::value::Value;

const MIB: u64 = 1 << 20;
/// The least that a process needs beside its buffers.
const BASE_BYTES: u64 = 10 * MIB;
/// A network thread keeps up to 20 MiB of free buffers, and the allocator keeps more for it.
const BYTES_PER_NETWORK_THREAD: u64 = 64 * MIB;
/// However small the limit, requests of this size are read.
const MIN_REQUEST_BYTES: u64 = 8 * MIB;
/// What the broker makes of `queued.max.request.bytes=-1`.
const DEFAULT_REQUEST_BYTES: u64 = 512 * MIB;
/// An upload holds two parts of 8 MiB.
const UPLOAD_BYTES: u64 = 16 * MIB;
/// A store runs no more uploads at a time, whatever the setting.
const MAX_UPLOADS: u64 = 4;

const MAX_REQUEST_KEY: &str = "socket.request.max.bytes";

type Values = BTreeMap<&'static str, Value>;

/// A large use of memory that one setting bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Buffer {
    Requests,
    Cleaner,
    RemoteCache,
    Relay,
    Uploads,
}

impl Buffer {
    const ALL: [Self; 5] = [Self::Requests, Self::Cleaner, Self::RemoteCache, Self::Relay, Self::Uploads];

    fn key(self) -> &'static str {
        match self {
            Self::Requests => "queued.max.request.bytes",
            Self::Cleaner => "log.cleaner.dedupe.buffer.size",
            Self::RemoteCache => "milena.remote.cache.bytes",
            Self::Relay => "milena.relay.buffer.bytes",
            Self::Uploads => "remote.log.manager.copier.thread.pool.size",
        }
    }

    /// Its memory under the smallest limit, in proportion to which it grows.
    fn weight(self) -> u64 {
        MIB * match self {
            Self::Requests => 15,
            Self::Cleaner => 6,
            Self::RemoteCache | Self::Uploads => 8,
            Self::Relay => 16,
        }
    }

    /// The most memory that it takes with this value of its setting.
    fn bytes(self, value: u64) -> u64 {
        match self {
            // Each of the two reserves adds an eighth.
            Self::Requests => value + value / 4,
            // The bitmap of superseded offsets adds a sixteenth.
            Self::Cleaner => value + value / 16,
            Self::RemoteCache => value,
            // Uploads and downloads have a buffer each.
            Self::Relay => 2 * value,
            Self::Uploads => value.min(MAX_UPLOADS) * UPLOAD_BYTES,
        }
    }

    /// The largest value that takes at most `bytes`, or else the smallest one that works.
    fn value_within(self, bytes: u64, values: &Values) -> u64 {
        let whole_mib = |bytes: u64| bytes / MIB * MIB;
        match self {
            Self::Requests => whole_mib(bytes / 5 * 4).max(4 * MIB),
            Self::Cleaner => {
                // Each thread's table must hold the keys of a whole batch.
                let threads = values["log.cleaner.threads"].integer().unwrap_or(1).max(1).unsigned_abs();
                whole_mib(bytes / 17 * 16).max(4 * MIB * threads)
            }
            Self::RemoteCache => whole_mib(bytes).max(4 * MIB),
            Self::Relay => whole_mib(bytes / 2).max(16 * MIB),
            Self::Uploads if bytes >= MAX_UPLOADS * UPLOAD_BYTES => u64::MAX,
            Self::Uploads => (bytes / UPLOAD_BYTES).max(1),
        }
    }

    fn number(self, value: &Value) -> u64 {
        let number = value.integer().and_then(|number| u64::try_from(number).ok());
        number.unwrap_or(if self == Self::Requests { DEFAULT_REQUEST_BYTES } else { 0 })
    }

    fn is_used(self, values: &Values) -> bool {
        let is_broker = matches!(&values["process.roles"], Value::List(roles) if roles.iter().any(|it| it == "broker"));
        match self {
            Self::Requests => true,
            Self::Cleaner => is_broker,
            _ => is_broker && values["remote.log.storage.system.enable"] == Value::Boolean(true),
        }
    }
}

/// The memory of all shares of a budget with this scale.
fn share_bytes(scale: u64) -> u64 {
    Use::ALL.iter().map(|purpose| purpose.bytes(Some(scale)) as u64).sum()
}

/// The value that the node's own file or flags give a buffer's setting.
fn static_value(buffer: Buffer, statics: &Overrides) -> Option<Value> {
    let definition = definition::broker().get(buffer.key()).expect("a buffer's key is in the catalog");
    definition.parse(statics.get(buffer.key())?).ok()
}

/// The size of the buffers without a static value, as a multiple of their weights times [`SMALLEST_LIMIT`]. Dynamic values
/// take nothing from the other buffers, because those keep their size while the node runs.
fn scale(limit: MemoryLimit, statics: &Overrides, values: &Values) -> u64 {
    let mut all_weights = share_bytes(SMALLEST_LIMIT);
    let mut unset_weights = all_weights;
    // Settings may take another eighth of the limit before the other buffers get less.
    let mut available = limit.per_node() / 4 * 3;
    for buffer in Buffer::ALL.into_iter().filter(|buffer| buffer.is_used(values)) {
        all_weights += buffer.weight();
        match static_value(buffer, statics) {
            Some(value) => available = available.saturating_sub(buffer.bytes(buffer.number(&value))),
            None => unset_weights += buffer.weight(),
        }
    }

    let scale_of = |bytes: u64, weights: u64| (bytes / (weights / MIB)).saturating_mul(SMALLEST_LIMIT / MIB);
    scale_of(limit.per_node() / 8 * 5, all_weights).min(scale_of(available, unset_weights))
}

/// The defaults that `limit` lowers, for the keys without a static value.
pub(super) fn lowered_defaults(limit: MemoryLimit, statics: &Overrides, values: &Values) -> Values {
    let scale = scale(limit, statics, values);

    let mut lowered = Values::new();
    for buffer in Buffer::ALL.into_iter().filter(|buffer| static_value(*buffer, statics).is_none()) {
        let definition = definition::broker().get(buffer.key()).expect("a buffer's key is in the catalog");
        let bytes = (scale / (SMALLEST_LIMIT / MIB)).saturating_mul(buffer.weight() / MIB);
        let value = buffer.value_within(bytes, values);
        if value < buffer.number(&definition.default) {
            let value = definition.parse(&value.to_string()).expect("the smallest value of a buffer is valid");
            lowered.insert(buffer.key(), value);
        }
    }
    lowered
}

/// How a node uses its memory limit. It displays as one line.
#[derive(Debug, Clone, Copy)]
pub struct MemoryBudget<'a> {
    config: &'a BrokerConfig,
    limit: MemoryLimit,
}

impl BrokerConfig {
    /// The budget with the values in effect; `None` without a memory limit.
    pub fn memory_budget(&self) -> Option<MemoryBudget<'_>> {
        self.memory_limit.map(|limit| MemoryBudget { config: self, limit })
    }

    /// The scale of the node's [`Budget`](milena_memory::Budget); `None` without a memory limit.
    pub fn memory_scale(&self) -> Option<u64> {
        self.memory_limit.map(|limit| scale(limit, &self.statics, &self.values))
    }

    /// The value that a key would have without a memory limit.
    pub(crate) fn integer_without_limit(&self, name: &str) -> Option<i64> {
        let is_lowered = self.lowered_defaults.contains_key(name) && !self.effective.contains_key(name);
        if is_lowered { definition::broker().get(name)?.default.integer() } else { self.integer(name) }
    }
}

impl MemoryBudget<'_> {
    /// DescribeConfigs reports the budget under this name, to a request that lists it.
    pub const KEY: &'static str = "milena.memory.budget";
    /// The same for its [warning](Self::warning).
    pub const WARNING_KEY: &'static str = "milena.memory.budget.warning";
    /// The remedy for a warning.
    pub const ADVICE: &'static str = "The kernel may kill the node under load. Raise the limit, or lower what is set.";

    /// The most network threads, unless `num.network.threads` is set.
    pub fn max_network_threads(&self) -> usize {
        usize::try_from(self.limit.per_node() / BYTES_PER_NETWORK_THREAD).unwrap_or(usize::MAX).max(1)
    }

    /// The largest request that the node reads, in bytes. Unless the setting asks for it, that is none which would get
    /// the process killed.
    pub fn largest_request(&self) -> u64 {
        let configured = u64::from(self.config.socket_request_max_bytes().unsigned_abs());
        if self.is_set(MAX_REQUEST_KEY) { configured } else { configured.min(self.fitting_request()) }
    }

    /// A large request is copied once, for the thread that serves it.
    fn fitting_request(&self) -> u64 {
        (self.limit.per_node() / 8).max(MIN_REQUEST_BYTES)
    }

    /// Why the values in effect cannot fit, if they cannot.
    pub fn warning(&self) -> Option<String> {
        let limit = mib(self.limit.bytes);
        let largest = self.largest_request();
        let requests = 2 * largest.min(self.fitting_request()) * u64::from(self.limit.nodes);
        let needed = self.buffer_bytes().saturating_add(requests + BASE_BYTES);
        if needed <= self.limit.bytes {
            let problem = || format!("the memory limit of {limit} is too low for {MAX_REQUEST_KEY}={}", mib(largest));
            return (largest > self.fitting_request()).then(problem);
        }

        let set = Vec::from_iter(self.used().filter(|it| self.is_set(it.key())).map(|it| self.setting(it)));
        let cause = if set.is_empty() { "its smallest buffers".to_owned() } else { set.join(", ") };
        Some(format!("the memory limit of {limit} is too low: with {cause}, the node may need {}", mib(needed)))
    }

    fn is_set(&self, key: &str) -> bool {
        self.config.effective.contains_key(key)
    }

    fn used(&self) -> impl Iterator<Item = Buffer> {
        Buffer::ALL.into_iter().filter(|buffer| buffer.is_used(&self.config.values))
    }

    fn value(&self, buffer: Buffer) -> u64 {
        buffer.number(self.config.value(buffer.key()))
    }

    fn share_bytes(&self) -> u64 {
        share_bytes(scale(self.limit, &self.config.statics, &self.config.values))
    }

    /// The memory of all nodes' buffers when they are full.
    fn buffer_bytes(&self) -> u64 {
        let per_node =
            self.used().map(|buffer| buffer.bytes(self.value(buffer))).fold(self.share_bytes(), u64::saturating_add);
        per_node.saturating_mul(self.limit.nodes.into())
    }

    fn setting(&self, buffer: Buffer) -> String {
        let value = self.value(buffer);
        format!("{}={}", buffer.key(), if buffer == Buffer::Uploads { value.to_string() } else { mib(value) })
    }
}

impl fmt::Display for MemoryBudget<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the memory limit is {}", mib(self.limit.bytes))?;
        if self.limit.nodes > 1 {
            write!(f, " for {} nodes", self.limit.nodes)?;
        }

        write!(f, ", of which buffers take up to {}", mib(self.buffer_bytes()))?;
        let first_separator = if self.limit.nodes > 1 { "; for each node:" } else { ":" };
        for (index, buffer) in self.used().enumerate() {
            let separator = if index == 0 { first_separator } else { "," };
            let origin = if self.is_set(buffer.key()) { " (set)" } else { "" };
            write!(f, "{separator} {}{origin}", self.setting(buffer))?;
        }
        write!(f, ", others={}; a request may have {}", mib(self.share_bytes()), mib(self.largest_request()))
    }
}

fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(MIB))
}
