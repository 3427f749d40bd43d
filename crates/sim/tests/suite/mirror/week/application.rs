//! The application and its team. They use one cluster at a time, and enter each acknowledged change into its model.

use std::cell::RefCell;
use std::rc::Rc;

use milena_client::{Record, RecordMetadata, Transaction};

use super::model::{Entry, Fate, Id, Topic};
use super::snapshot::parse_retention;
use super::{Role, Week};
use crate::cluster::cleanup::COMPACTED;
use crate::load::pause;
use crate::mirror::producers::OpenTransaction;
use crate::tiered;
use crate::workload::ClientKind;

const DAY_MS: i64 = 86_400_000;
/// It begins with records that are older than any retention but its own.
pub(super) const LEDGER: &str = "ledger";
/// Its records are backdated, so that a retention of one day removes them after some seconds.
pub(super) const EVENTS: &str = "events";
/// A share group reads it. Only a rejoin removes any of its records.
pub(super) const JOBS: &str = "jobs";
const EVENT_AGE_MS: i64 = DAY_MS - 8000;
const ONE_DAY: &str = "86400000";
const THIRTY_DAYS: &str = "2592000000";
const ADDED_TOPICS: [&str; 3] = ["added-1", "added-2", "added-3"];
/// Of the compacted topic. Its other keys are written once.
const HOT_KEYS: u64 = 3;

/// Topics and keys, each with its values. The mirror copies all of them.
pub(super) const CONFIG_CHANGES: &[(&str, &str, &[&str])] = &[
    (EVENTS, "retention.ms", &[ONE_DAY, THIRTY_DAYS]),
    (EVENTS, "retention.ms", &[ONE_DAY, "-1"]),
    (LEDGER, "retention.ms", &["-1", "-1", THIRTY_DAYS]),
    (LEDGER, "compression.type", &["lz4", "producer"]),
    (LEDGER, "message.timestamp.type", &["LogAppendTime", "CreateTime"]),
    (COMPACTED, "cleanup.policy", &["compact", "compact,delete"]),
    (COMPACTED, "min.compaction.lag.ms", &["0", "3000"]),
];

#[derive(Default)]
pub(super) struct Application {
    next_id: Id,
    added_topics: usize,
    /// In the active cluster.
    open: Option<(OpenTransaction, Vec<Sent>)>,
    /// Whether `delete.retention.ms` is shorter than an outage.
    pub(super) drops_tombstones_soon: bool,
}

impl Application {
    pub(super) fn new(drops_tombstones_soon: bool) -> Self {
        Self { drops_tombstones_soon, ..Self::default() }
    }
}

#[derive(Clone, Copy)]
struct Draft {
    topic: &'static str,
    id: Id,
    key: u32,
    timestamp: i64,
    /// `None` for a tombstone.
    value_bytes: Option<usize>,
}

type Sent = (Draft, RecordMetadata);

impl Draft {
    async fn send<T>(self, send: impl AsyncFnOnce(&Record<'_>) -> T) -> T {
        let id = self.id.to_be_bytes();
        let key = self.key.to_be_bytes();
        let headers = [("id", Some(&id[..]))];
        let value = self.value_bytes.map(|bytes| vec![self.id as u8; bytes]);

        let mut record = Record::to(self.topic).key(&key).headers(&headers).timestamp(self.timestamp);
        if let Some(value) = &value {
            record = record.value(value);
        }
        send(&record).await
    }
}

/// The other keys are the ids of their records.
fn hot_key(index: u64) -> u32 {
    u32::MAX - index as u32
}

impl Week<'_> {
    pub(super) fn start_application(&mut self) {
        let delete_retention = if self.application.drops_tombstones_soon { "4000" } else { ONE_DAY };
        let compaction = [("cleanup.policy", "compact"), ("delete.retention.ms", delete_retention)];
        self.create_topic(Role::Active, COMPACTED, "-1", &compaction);
        self.create_topic(Role::Active, EVENTS, ONE_DAY, &[]);
        self.create_topic(Role::Active, LEDGER, "-1", &[]);
        self.create_topic(Role::Active, JOBS, "-1", &[]);
        self.tier(Role::Active);

        let timestamp = self.sim.now_ms() - 100 * DAY_MS;
        let history = Vec::from_iter((0..3).map(|_| Draft { timestamp, ..self.draft(LEDGER) }));
        self.send(Role::Active, history);
        self.commit(Role::Active, LEDGER, 3);
        self.write_to(Role::Active, &[JOBS]);
        self.start_groups();
        self.work(Role::Active);
    }

    fn create_topic(&mut self, role: Role, name: &'static str, retention: &str, configs: &[(&str, &str)]) {
        let site = self.cluster(role).site;
        self.sim.record(format_args!("create {name} on {} with {configs:?}", site.domain));
        site.create_topic(self.sim, name, &[configs, &[("retention.ms", retention)]].concat());

        let retention_ms = parse_retention(retention);
        let topic = Topic { is_compacted: name == COMPACTED, retention_ms, ..Topic::default() };
        self.cluster(role).topics.insert(name, topic);

        // The coordinator may read the topic some ms after the broker that has confirmed it, and rejects a commit until then.
        self.sim.run_for(std::time::Duration::from_millis(50));
        self.commit(role, name, 0);
    }

    pub(super) fn add_topic(&mut self, role: Role) {
        // A topic with three replicas needs three brokers.
        let Some(&name) = ADDED_TOPICS.get(self.application.added_topics).filter(|_| self.absent.is_none()) else {
            return;
        };
        self.application.added_topics += 1;
        self.create_topic(role, name, "-1", &[]);
        self.write_to(role, &[name]);
    }

    /// Tiering is each cluster's own.
    pub(super) fn tier(&mut self, role: Role) {
        let cluster = self.cluster(role);
        let site = cluster.site;
        if cluster.has_store {
            for (key, value) in tiered::CONFIGS {
                site.set_config(self.sim, LEDGER, key, value);
            }
        }
    }

    pub(super) fn begin_day(&mut self) {
        self.renew_offsets();
        self.write(Role::Active);
        if self.chance(35) {
            self.begin_transaction();
        }
        self.work(Role::Active);
    }

    /// Writes records, and takes some other steps.
    pub(super) fn work(&mut self, role: Role) {
        self.write(role);
        for _ in 0..self.sim.random_below(4) {
            match self.sim.random_below(20) {
                0..5 => self.run_transaction(role),
                5..11 => self.move_group(role),
                11..15 => self.change_config(role),
                15 | 16 => self.delete_records(role),
                17 => self.add_topic(role),
                _ => self.write(role),
            }
            pause(self.sim, 200);
        }
        self.use_groups(role);
    }

    pub(super) fn write(&mut self, role: Role) {
        let mut topics = vec![LEDGER, EVENTS, JOBS, COMPACTED, COMPACTED, COMPACTED];
        topics.push(self.any_topic(role));
        self.write_to(role, &topics);
    }

    fn write_to(&mut self, role: Role, topics: &[&'static str]) {
        let mut drafts = Vec::new();
        for topic in topics {
            let mut draft = self.draft(topic);
            if *topic == COMPACTED && self.chance(20) {
                draft.value_bytes = None;
            }
            drafts.push(draft);
        }
        self.send(role, drafts);
    }

    /// Writes each hot key once, so that the next call supersedes all of these records.
    pub(super) fn overwrite(&mut self, topic: &'static str) {
        let drafts = Vec::from_iter((0..HOT_KEYS).map(|key| Draft { key: hot_key(key), ..self.draft(topic) }));
        self.send(Role::Active, drafts);
    }

    /// Writes rows that compaction keeps.
    pub(super) fn write_large_rows(&mut self, count: usize, bytes: usize) {
        let drafts = (0..count).map(|_| self.draft(COMPACTED));
        let drafts = Vec::from_iter(drafts.map(|draft| Draft { key: draft.id, value_bytes: Some(bytes), ..draft }));
        self.send(Role::Active, drafts);
    }

    fn draft(&mut self, topic: &'static str) -> Draft {
        let id = self.application.next_id;
        self.application.next_id += 1;

        let is_hot = topic == COMPACTED && self.chance(60);
        let key = if is_hot { hot_key(self.sim.random_below(HOT_KEYS)) } else { id };
        let age_ms = if topic == EVENTS { EVENT_AGE_MS } else { 0 };
        Draft { topic, id, key, timestamp: self.sim.now_ms() - age_ms, value_bytes: Some(10) }
    }

    fn send(&mut self, role: Role, drafts: Vec<Draft>) {
        let site = self.cluster(role).site;
        let sent = site.block_on(self.sim, async |clients| {
            let producer = ClientKind::Milena.build(&clients).producer().build().unwrap();
            let mut deliveries = Vec::new();
            for draft in drafts {
                deliveries.push((draft, draft.send(async |record| producer.send(record).await).await.unwrap()));
            }

            let mut sent = Vec::new();
            for (draft, delivery) in deliveries {
                sent.push((draft, delivery.await.unwrap()));
            }
            sent
        });
        self.enter(role, &sent, Fate::Kept, false);
    }

    fn enter(&mut self, role: Role, sent: &[Sent], fate: Fate, is_transactional: bool) {
        let mut listed = Vec::new();
        for &(Draft { topic, id, key, value_bytes, .. }, ref metadata) in sent {
            let offset = metadata.offset.expect("the record was sent once");
            let timestamp = metadata.timestamp;
            let is_tombstone = value_bytes.is_none();
            let entry = Entry { offset, timestamp, key, is_tombstone, is_transactional, fate, is_copied: false };
            self.topic(role, topic).entries.insert(id, entry);
            listed.push(format!("{id} at {topic}:{offset}"));
        }

        let domain = self.cluster(role).site.domain;
        self.sim.record(format_args!("{fate:?} on {domain}: {}", listed.join(", ")));
    }

    /// The topic `events` has no transactions: if retention removes a marker before it is copied, the copy must halt.
    fn open_transaction(&mut self, role: Role, id: &'static str) -> (OpenTransaction, Vec<Sent>) {
        let drafts = [LEDGER, COMPACTED, COMPACTED].map(|topic| self.draft(topic));
        let sent = Rc::new(RefCell::new(Vec::new()));
        let shared = Rc::clone(&sent);
        let site = self.cluster(role).site;
        let transaction = OpenTransaction::spawn(self.sim, site, id, async move |transaction: &Transaction| {
            for draft in drafts {
                let metadata = draft.send(async |record| transaction.send(record).await).await?.await?;
                shared.borrow_mut().push((draft, metadata));
            }
            Ok(())
        });

        let is_sent = || sent.borrow().len() == drafts.len();
        self.sim.run_until("a transaction has sent its records", |_| is_sent() || transaction.has_failed());
        let sent = sent.take();
        // Until the commit, no consumer may get them.
        self.enter(role, &sent, Fate::Aborted, true);
        (transaction, sent)
    }

    fn close_transaction(&mut self, role: Role, (transaction, sent): (OpenTransaction, Vec<Sent>), commits: bool) {
        transaction.end(self.sim, commits).unwrap();
        self.enter(role, &sent, if commits { Fate::Kept } else { Fate::Aborted }, true);
    }

    pub(super) fn run_transaction(&mut self, role: Role) {
        // With the same producer id, a commit marker would apply to earlier records whose abort marker is missing.
        let is_free = role == Role::Standby || self.application.open.is_none();
        let transaction = self.open_transaction(role, if is_free { "job" } else { "second-job" });
        let commits = self.chance(65);
        self.close_transaction(role, transaction, commits);
    }

    /// Begins a transaction in the active cluster that lasts until [`Self::end_transaction`], unless one is open.
    pub(super) fn begin_transaction(&mut self) {
        if self.application.open.is_none() {
            self.application.open = Some(self.open_transaction(Role::Active, "job"));
        }
    }

    pub(super) fn end_transaction(&mut self) {
        let commits = self.chance(65);
        self.end_transaction_with(commits);
    }

    pub(super) fn end_transaction_with(&mut self, commits: bool) {
        if let Some(transaction) = self.application.open.take() {
            self.close_transaction(Role::Active, transaction, commits);
        }
    }

    /// A group reads to the end, or is reset to an earlier offset.
    pub(super) fn move_group(&mut self, role: Role) {
        let name = self.any_topic(role);
        let topic = self.topic(role, name);
        let end = topic.end();
        let committed = topic.committed.unwrap_or(0);
        let offset = if committed > 0 && self.chance(60) { committed.min(end) / 2 } else { end };
        self.commit(role, name, offset);
    }

    pub(super) fn commit(&mut self, role: Role, name: &'static str, offset: i64) {
        let site = self.cluster(role).site;
        self.sim.record(format_args!("commit {offset} for {name} on {}", site.domain));
        site.commit(self.sim, name, name, offset);

        let topic = self.topic(role, name);
        topic.committed = Some(offset);
        topic.max_copied_offset = topic.max_copied_offset.map(|copied| copied.max(offset));
    }

    /// The groups have no members, so only commits keep their offsets from expiring.
    pub(super) fn renew_offsets(&mut self) {
        for (name, topic) in self.active.topics.clone() {
            if self.has_short_offsets_retention || topic.committed.is_none() {
                self.commit(Role::Active, name, topic.committed.unwrap_or(0));
            }
        }
    }

    fn change_config(&mut self, role: Role) {
        let (name, key, values) = self.sim.pick(CONFIG_CHANGES);
        let value = self.sim.pick(values);
        self.set_config(role, name, key, value);
    }

    /// As the manual advises before a pause.
    pub(super) fn lengthen_retention(&mut self) {
        self.set_config(Role::Active, EVENTS, "retention.ms", THIRTY_DAYS);
    }

    pub(super) fn set_config(&mut self, role: Role, name: &'static str, key: &str, value: &str) {
        let site = self.cluster(role).site;
        self.sim.record(format_args!("set {key}={value} for {name} on {}", site.domain));
        site.set_config(self.sim, name, key, value);

        if key == "retention.ms" {
            // The brokers apply the old value for a moment longer.
            let applied_ms = self.sim.now_ms() + 500;
            let topic = self.topic(role, name);
            topic.expire(applied_ms);
            topic.retention_ms = parse_retention(value);
        }
    }

    /// Deletes the older half of a topic without transactions.
    fn delete_records(&mut self, role: Role) {
        let name = self.any_topic(role);
        if [LEDGER, COMPACTED, JOBS].contains(&name) {
            return;
        }

        let site = self.cluster(role).site;
        let offset = self.topic(role, name).end() / 2;
        self.sim.record(format_args!("delete the records of {name} before {offset} on {}", site.domain));
        site.delete_records(self.sim, name, offset).unwrap();
        for entry in self.topic(role, name).entries.values_mut().filter(|entry| entry.offset < offset) {
            entry.fate = Fate::Deleted;
        }
    }

    fn any_topic(&mut self, role: Role) -> &'static str {
        let names = Vec::from_iter(self.cluster(role).topics.keys().copied());
        self.sim.pick(&names)
    }

    fn topic(&mut self, role: Role, name: &str) -> &mut Topic {
        self.cluster(role).topics.get_mut(name).unwrap_or_else(|| panic!("the {role:?} cluster lacks {name}"))
    }
}
