//! Compares the share partition with a model that keeps a state for each offset, under failed writes and reloads.

use std::sync::LazyLock;

use super::acknowledge::{ACCEPT, GAP, REJECT, RELEASE, RENEW};
use super::*;

const MEMBERS: [&str; 3] = ["a", "b", "c"];
const MAX_BATCH: i64 = 8;

/// The id of a member's only session.
fn session(member: &str) -> &'static Arc<str> {
    static SESSIONS: LazyLock<[Arc<str>; 3]> = LazyLock::new(|| MEMBERS.map(Arc::from));
    SESSIONS.iter().find(|id| ***id == *member).unwrap()
}

#[derive(Debug, Clone, Default)]
struct ModelRecord {
    /// The holder and the deadline.
    lock: Option<(&'static str, i64)>,
    deliveries: i16,
    is_finished: bool,
    is_dead_letter: bool,
    /// The end of its back-off.
    due_ms: i64,
}

impl ModelRecord {
    fn unlock(&mut self, kind: i8, rules: &DeliveryRules) {
        self.lock = None;
        self.is_finished = kind != RELEASE || self.deliveries >= rules.delivery_limit;
        self.is_dead_letter = self.is_finished && matches!(kind, RELEASE | REJECT) && rules.has_dead_letter_queue;
    }
}

struct Model {
    rng: fastrand::Rng,
    partition: SharePartition,
    log: Vec<LogBatch>,
    log_start: Offset,
    records: Vec<ModelRecord>,
    /// The coordinator's state, and the records that it must amount to.
    stored: (ShareState, Vec<ModelRecord>),
    writing: Option<(ShareState, Vec<ModelRecord>)>,
    /// Each record as of its last change other than an acquisition.
    unlocked: Vec<ModelRecord>,
    /// The offsets that the current step has discarded, in order.
    discarded: Vec<Offset>,
    now_ms: i64,
}

impl Model {
    fn new(seed: u64) -> Self {
        let (mut rng, mut end) = (fastrand::Rng::with_seed(seed), Offset::ZERO);
        let batch = |_| {
            let first = end;
            end += rng.i64(1..=MAX_BATCH);
            LogBatch { offsets: first..end, bytes: 0..0, is_aborted: rng.u8(..8) == 0, due_ms: None }
        };
        let log = (0..40).map(batch).collect();
        let rules = DeliveryRules {
            delivery_limit: rng.i16(2..7),
            max_in_flight: rng.i64(5..60),
            lock_duration_ms: 100,
            may_renew: true,
            has_dead_letter_queue: rng.bool(),
        };
        let state = ShareState { start_offset: 0, ..Default::default() };
        let (mut partition, records) =
            (SharePartition::new(state.clone(), rules), vec![ModelRecord::default(); end.0 as usize]);
        if seed % 2 == 1 {
            partition.set_backoff(Backoff {
                waits_ms: vec![rng.i64(0..99), rng.i64(0..400)],
                is_sparse: rng.u8(..4) > 0,
                retries_from: None,
            });
        }
        if seed % 3 == 1 {
            partition.max_bytes = rng.usize(..5_000);
        }
        let (stored, unlocked) = ((state, records.clone()), records.clone());
        Self {
            rng,
            partition,
            log,
            log_start: Offset::ZERO,
            records,
            stored,
            writing: None,
            unlocked,
            discarded: Vec::new(),
            now_ms: 0,
        }
    }

    fn batch_at(&self, offset: i64) -> Option<&LogBatch> {
        self.log.iter().find(|batch| batch.offsets.contains(&Offset(offset)))
    }

    fn fetch(&mut self, member: &'static str) {
        let limits = AcquireLimits {
            max_records: self.rng.i64(1..30),
            batch_size: self.rng.i64(0..20),
            is_strict: self.rng.bool(),
        };
        self.partition.skip_to(self.log_start);
        let Some(wanted) = self.partition.offsets_to_read(limits.max_records) else { return };
        assert!(!wanted.is_empty());
        let batches = self.log.iter().filter(|it| it.offsets.end > wanted.start).take(self.rng.usize(1..9));
        let batches: Vec<_> = batches.cloned().collect();
        let mut count = 0;
        for range in self.partition.acquire(session(member), limits, &batches, self.now_ms) {
            assert!(batches[0].offsets.start.0 <= range.first_offset && range.first_offset <= range.last_offset);
            assert!(range.last_offset < batches.last().unwrap().offsets.end.0);
            for offset in range.first_offset..=range.last_offset {
                assert!(self.batch_at(offset).is_none_or(|batch| !batch.is_aborted), "{offset} is aborted");
                let record = &mut self.records[offset as usize];
                assert!(record.lock.is_none() && !record.is_finished, "{offset} is delivered as {record:?}");
                assert!(record.due_ms <= self.now_ms, "{offset} is early: {record:?}");
                (record.lock, record.deliveries) = (Some((member, self.now_ms + 100)), record.deliveries + 1);
                assert_eq!(range.delivery_count, record.deliveries, "{offset}");
                count += 1;
            }
        }
        assert!(!limits.is_strict || count <= limits.max_records);
        assert!(batches.is_empty() || self.partition.next_offset() != Some(wanted.start), "no progress");
    }

    fn acknowledge(&mut self, member: &'static str) {
        let start = self.partition.start_offset().0 as usize;
        let holds = |at: &usize| self.records.get(*at).and_then(|it| it.lock).is_some_and(|lock| lock.0 == member);
        let first =
            (start + self.rng.usize(..3) * self.rng.usize(..9)..self.records.len()).find(holds).unwrap_or(start);
        let len = self.rng.usize(1..=(first..).take_while(holds).count() + 1);
        let count = if self.rng.bool() { 1 } else { len };
        let kinds = [GAP, ACCEPT, ACCEPT, RELEASE, RELEASE, REJECT, RENEW];
        let types: Vec<_> = (0..count).map(|_| self.rng.choice(kinds).unwrap()).collect();
        let batch =
            [Acknowledgement { first_offset: first as i64, last_offset: (first + len - 1) as i64, types: &types }];
        Acknowledgement::validate(&batch, true).unwrap();
        let result = self.partition.acknowledge(member, &batch, self.now_ms);
        assert_eq!(result.is_ok(), (first..first + len).all(|at| holds(&at)), "{batch:?}: {result:?}");
        for (at, &kind) in (first..first + len).zip(types.iter().cycle()).filter(|_| result.is_ok()) {
            match kind {
                RENEW => self.records[at].lock = Some((member, self.now_ms + 100)),
                _ => self.unlock(at, kind),
            }
        }
    }

    fn unlock(&mut self, at: usize, kind: i8) {
        self.records[at].unlock(kind, &self.partition.rules);
        self.unlocked[at] = ModelRecord { due_ms: 0, ..self.records[at].clone() };
        self.records[at].due_ms = self.now_ms + self.partition.backoff.wait_ms(self.records[at].deliveries);
        if kind == RELEASE && self.records[at].is_finished && !self.records[at].is_dead_letter {
            self.discarded.push(Offset(at as i64));
        }
    }

    fn check_discarded(&mut self, start: Offset) {
        // The model still has locks on the records that the log start has passed.
        let expected = Vec::from_iter(self.discarded.drain(..).filter(|offset| *offset >= start));
        let offsets = expected.first().zip(expected.last()).map(|(first, last)| *first..*last + 1);
        assert_eq!(self.partition.take_discarded(), Discarded { count: expected.len() as u64, offsets });
    }

    fn release_if(&mut self, is_closed: bool, condition: impl Fn((&str, i64)) -> bool) {
        for at in 0..self.records.len() {
            if self.records[at].lock.is_some_and(&condition) {
                self.unlock(at, RELEASE);
                if is_closed && self.records[at].deliveries == 1 {
                    self.records[at].due_ms = 0;
                }
            }
        }
    }

    /// Begins or completes a write. A failed one may have taken effect.
    fn write(&mut self) {
        let Some((change, records)) = self.writing.take() else {
            return self.writing = self.partition.take_write().map(|change| (change, self.unlocked.clone()));
        };
        let succeeds = self.rng.u8(..5) > 0;
        if succeeds || self.rng.bool() {
            let start_offset = change.start_offset.max(self.stored.0.start_offset);
            let batches = merge([&self.stored.0.batches[..], &change.batches].concat(), start_offset);
            self.stored = (ShareState { start_offset, batches, ..change }, records);
        }
        self.partition.written(succeeds);
    }

    fn step(&mut self) {
        let member = self.rng.choice(MEMBERS).unwrap();
        match self.rng.u8(..100) {
            0..22 => self.fetch(member),
            22..50 => self.acknowledge(member),
            50..80 => self.write(),
            80..88 => {
                let letters: Vec<_> = self.partition.dead_letters().take(9).collect();
                for at in letters.iter().map(|letter| letter.offset.0 as usize) {
                    assert!(self.records[at].is_dead_letter, "{at} is no dead letter");
                    self.unlock(at, GAP);
                }
                self.partition.archive(&letters);
            }
            88..94 => {
                self.now_ms += self.rng.i64(1..70);
                let now_ms = self.now_ms;
                assert!(self.partition.expire_locks(now_ms).is_none_or(|next| next > now_ms));
                self.partition.end_waits(now_ms);
                assert!(self.partition.next_due_ms() > now_ms);
                self.release_if(false, |lock| lock.1 <= now_ms);
            }
            94..97 => {
                self.partition.release_member(session(member), self.now_ms);
                self.release_if(true, |lock| lock.0 == member);
            }
            97 if self.log.len() > 1 => _ = self.log.remove(self.rng.usize(..self.log.len() - 1)),
            98 => self.log_start = (self.partition.start_offset() + 2).clamp(self.log_start, self.log_end()),
            _ => {
                let mut reloaded = SharePartition::new(self.stored.0.clone(), self.partition.rules);
                reloaded.set_backoff(self.partition.backoff.clone());
                reloaded.max_bytes = self.partition.max_bytes;
                self.partition = reloaded;
                (self.records, self.unlocked, self.writing) = (self.stored.1.clone(), self.stored.1.clone(), None);
            }
        }
    }

    fn log_end(&self) -> Offset {
        Offset(self.records.len() as i64)
    }

    fn check(&self) {
        assert!(!self.partition.is_superseded(&self.stored.0, self.partition.progress()));
        let start = self.partition.start_offset();
        for offset in self.log_start.0..start.0 {
            let record = &self.records[offset as usize];
            let is_settled = record.is_finished && !record.is_dead_letter;
            assert!(
                is_settled || self.batch_at(offset).is_none_or(|it| it.is_aborted),
                "{offset} is dropped: {record:?}"
            );
        }
        let spans = self.partition.spans.by_offset().iter().map(|(first, span)| (*first..span.end, Some(span)));
        let mut all = Vec::from_iter(spans.chain(self.partition.settled.runs().map(|run| (run, None))));
        all.sort_by_key(|(offsets, _)| offsets.start);
        let (mut next, mut open) = (start, 0);
        for (offsets, span) in all {
            assert!(offsets.start == next && offsets.end > next, "{:?}", self.partition);
            open +=
                if span.is_none_or(|it| it.is_complete() || it.delivery_count == 0) { 0 } else { offsets.end - next };
            next = offsets.end;
        }
        assert_eq!(next, self.partition.end);
        let removed = || (start.0..next.0).filter(|offset| self.batch_at(*offset).is_none()).count() as i64;
        let max = self.partition.rules.max_in_flight + MAX_BATCH;
        assert!(open < max || open < max + removed(), "{open} records are in flight");
    }
}

#[test]
fn a_record_has_one_holder_and_is_delivered_until_it_is_finished_and_never_after() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    for seed in number("MILENA_SEED").map_or(0..200 * number("MILENA_ROUNDS").unwrap_or(1), |seed| seed..seed + 1) {
        println!("MILENA_SEED={seed}");
        let mut model = Model::new(seed);
        let finishes = (0..100_000).any(|_| {
            let start = model.partition.start_offset();
            model.step();
            model.check_discarded(start);
            model.check();
            model.partition.start_offset() == model.log_end()
        });
        assert!(finishes, "{:?}", model.partition);
    }
}

#[test]
fn individual_acknowledgements_cost_one_span_and_a_huge_batch_is_split() {
    let mut partition = Model::new(0).partition;
    let batch = LogBatch { offsets: Offset(0)..Offset(1_000_000), bytes: 0..0, is_aborted: false, due_ms: None };
    let limits = AcquireLimits { max_records: 1, batch_size: 1, is_strict: false };
    let last_offset = partition.acquire(&"a".into(), limits, &[batch], 0)[0].last_offset;
    assert_eq!((last_offset, partition.next_offset()), (10_000, None));
    partition
        .acknowledge("a", &[Acknowledgement { first_offset: 0, last_offset, types: &[ACCEPT; 10_001] }], 0)
        .unwrap();
    assert_eq!((partition.spans.by_offset().len(), partition.take_write().unwrap().batches.len()), (1, 1));
}

#[test]
fn the_late_release_of_a_closed_session_leaves_the_records_of_the_next() {
    let mut partition = Model::new(0).partition;
    let limits = AcquireLimits { max_records: 1, batch_size: 1, is_strict: true };
    let [closed, next] = ["a"; 2].map(Arc::from);
    for (offset, session) in [(0, &closed), (1, &next)] {
        let batch =
            LogBatch { offsets: Offset(offset)..Offset(offset + 1), bytes: 0..0, is_aborted: false, due_ms: None };
        assert_eq!(partition.acquire(session, limits, &[batch], 0).len(), 1);
    }

    partition.release_member(&closed, 0);

    let accept = |offset| [Acknowledgement { first_offset: offset, last_offset: offset, types: &[ACCEPT] }];
    assert!(partition.acknowledge("a", &accept(0), 0).is_err());
    assert!(partition.acknowledge("a", &accept(1), 0).is_ok());
}
