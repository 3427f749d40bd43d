//! The parsing and comparing that one request needs.
//!
//! All requests are decided on one thread, so a decision does only a little of this itself. If it needs more, it leaves
//! tasks pending and is discarded. Other threads run the tasks, and the request is decided again, on the state of then
//! and with their results.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use milena_memory::Lease;
use milena_schema::{Format, Job, Level, Memory, ParsedSchema, Policy, References};

use crate::error::{ApiError, Result};
use crate::schema::{Guid, Schema};
use crate::state::State;

/// The CPU time for all comparisons of a request.
pub(crate) const CHECK_BUDGET: Duration = Duration::from_secs(15);
/// After this time, a request's next task waits behind those of the others.
const TIME_SLICE: Duration = Duration::from_millis(200);
/// How much text one decision may parse.
const INLINE_BYTES: usize = 64 << 10;
/// Counted for each schema besides its text.
const BYTES_PER_SCHEMA: usize = 256;

/// A text of a schema. Only `Validated` makes the checks for new schemas, which an older registry may not have made.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Form {
    Stored,
    Normalized,
    Resolved,
    Serialized,
    /// The same for the schemas that a search takes as one.
    Identity,
    /// See [`ParsedSchema::legacy_text`].
    Legacy {
        normalizes: bool,
    },
    /// Empty. See [`ParsedSchema::parse_relaxed`].
    Validated {
        is_relaxed: bool,
    },
}

/// The rules of a comparison, and whether the old schema is the latest version.
pub(crate) type Rules = (Level, Policy, bool);

#[derive(PartialEq, Eq, Hash)]
struct Key(Guid, i32, Format, String);

fn key(schema: &Schema) -> Key {
    Key(schema.guid(), schema.id, schema.format(), schema.reference_context().to_owned())
}

#[derive(Clone)]
enum Task {
    Print(Arc<Schema>, Form),
    /// Sets [`Schema::printed_hash`].
    Hash(Arc<Schema>),
    Compare {
        new: Arc<Schema>,
        old: Arc<Schema>,
        rules: Rules,
    },
}

#[derive(Default)]
pub(crate) struct Work {
    texts: HashMap<(Key, Form), Result<String>>,
    /// The incompatibilities of a new and an old schema.
    verdicts: HashMap<(Key, Key, Rules), Vec<String>>,
    /// The targets of the request's references, for which those results hold.
    targets: Vec<Arc<Schema>>,
    /// Either no comparisons, or only those of one new schema.
    pending: VecDeque<Task>,
    inline_bytes: usize,
    check_time: Duration,
    pub(crate) memory: Memory,
    /// For the texts of a response. The others are of the request's own schema.
    printed: Option<Lease>,
}

impl Work {
    pub(crate) fn new(memory: &Memory) -> Self {
        Self { memory: memory.clone(), ..Self::default() }
    }

    pub(crate) fn start_decision(&mut self) {
        self.pending.clear();
        self.inline_bytes = 0;
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    pub(crate) fn is_comparing(&self) -> bool {
        matches!(self.pending.front(), Some(Task::Compare { .. }))
    }

    /// Between two decisions, a target can be deleted and its version number used again. Those of a stored schema cannot.
    pub(crate) fn set_targets(&mut self, targets: Vec<Arc<Schema>>) {
        if !targets.iter().map(Arc::as_ptr).eq(self.targets.iter().map(Arc::as_ptr)) {
            self.texts.clear();
            self.verdicts.clear();
            self.targets = targets;
        }
    }

    pub(crate) fn print(&mut self, state: &State, schema: &Schema, form: Form) -> Result<String> {
        let key = (key(schema), form);
        if !self.texts.contains_key(&key) && !self.is_comparing() {
            self.submit(state, vec![Task::Print(Arc::new(schema.clone()), form)]);
        }
        self.texts.get(&key).cloned().unwrap_or_else(|| Err(undecided()))
    }

    pub(crate) fn hash<'s>(&mut self, state: &State, schemas: impl Iterator<Item = &'s Arc<Schema>>) {
        if self.pending.is_empty() {
            self.submit(state, schemas.filter(|it| it.printed_hash.get().is_none()).cloned().map(Task::Hash).collect());
        }
    }

    /// The index of the first of `olds` that `new` is incompatible with, and the reasons. The latest version comes first.
    pub(crate) fn compare(
        &mut self,
        state: &State,
        new: &Schema,
        olds: &[&Arc<Schema>],
        (level, policy): (Level, Policy),
    ) -> Result<Option<(usize, Vec<String>)>> {
        let rules = |old: &Schema| (level, policy, std::ptr::eq(old, &**olds[0]));
        let pair = |old: &Schema| (key(new), key(old), rules(old));
        let has_time = self.check_time < CHECK_BUDGET;
        if has_time && self.pending.is_empty() {
            let new = Arc::new(new.clone());
            let needed = olds.iter().take_while(|old| self.verdicts.get(&pair(old)).is_none_or(Vec::is_empty));
            let missing = needed.filter(|old| !self.verdicts.contains_key(&pair(old)));
            let tasks = missing
                .map(|old| Task::Compare { new: Arc::clone(&new), old: Arc::clone(old), rules: rules(old) })
                .collect();
            self.submit(state, tasks);
        }
        for (index, old) in olds.iter().enumerate() {
            let reasons = match self.verdicts.get(&pair(old)) {
                Some(reasons) => reasons.clone(),
                None if has_time => return Err(undecided()),
                None => vec![format!(
                    "the check exceeds its budget of {} s; simplify the schema, delete old versions, or use a level \
                     that compares fewer",
                    CHECK_BUDGET.as_secs()
                )],
            };
            if !reasons.is_empty() {
                return Ok(Some((index, reasons)));
            }
        }
        Ok(None)
    }

    /// Runs as many of the tasks as a decision may.
    fn submit(&mut self, state: &State, tasks: Vec<Task>) {
        let is_blocked = !self.pending.is_empty();
        self.pending.extend(tasks);
        let bytes = Cell::new(self.inline_bytes);
        let references = |schema: &Schema| {
            let references = state.references_of(schema);
            let referenced = references.as_ref().map_or(0, References::bytes);
            bytes.update(|bytes| bytes + BYTES_PER_SCHEMA + schema.text().len() + referenced);
            (bytes.get() <= INLINE_BYTES).then_some(references)
        };
        let memory = &self.memory.clone();
        let mut worker = Worker { references: &references, should_stop: &|| true, memory, may_block: false, new: None };
        while !is_blocked && self.run_next(&mut worker).is_some() {}
        self.inline_bytes = bytes.get();
    }

    /// Runs pending tasks for one time slice.
    pub(crate) fn run(
        &mut self,
        references: &dyn Fn(&Schema) -> Result<References>,
        clock: &dyn Fn() -> Duration,
        is_abandoned: &dyn Fn() -> bool,
    ) {
        let is_comparing = self.is_comparing();
        let start = clock();
        let deadline = start + CHECK_BUDGET.saturating_sub(self.check_time);
        let should_stop = || is_abandoned() || clock() >= deadline;
        let memory = &self.memory.clone();
        let mut worker = Worker {
            references: &|it| Some(references(it)),
            should_stop: &should_stop,
            memory,
            may_block: true,
            new: None,
        };
        while !is_abandoned() && self.run_next(&mut worker).is_some() && clock() < start + TIME_SLICE {}
        if is_comparing {
            self.check_time += clock().saturating_sub(start);
            if self.check_time >= CHECK_BUDGET {
                self.pending.clear();
            }
        }
    }

    fn keep(&mut self, text: String, form: Form) -> Result<String> {
        if matches!(form, Form::Resolved | Form::Serialized) {
            let lease = self.printed.get_or_insert_with(|| self.memory.share().empty());
            let grown = lease.try_resize(lease.bytes() + text.capacity());
            grown.map_err(|error| {
                ApiError::new(503, format!("The registry is busy: {error}. Try again, or lower limit."))
            })?;
        }
        Ok(text)
    }

    /// `None` if there is no task, or the worker cannot finish it.
    fn run_next(&mut self, worker: &mut Worker<'_>) -> Option<()> {
        match self.pending.front()?.clone() {
            Task::Print(schema, form) => {
                let text = worker.print(&schema, form)?.and_then(|text| self.keep(text, form));
                self.texts.insert((key(&schema), form), text);
            }
            Task::Hash(schema) if schema.printed_hash.get().is_some() => {}
            Task::Hash(schema) => {
                let text = worker.print(&schema, Form::Identity)?.unwrap_or_default();
                schema.printed_hash.get_or_init(|| printed_hash(&text));
            }
            Task::Compare { new, old, rules } => {
                let reasons = worker.compare(&new, &old, rules)?;
                if !reasons.is_empty() {
                    self.pending.truncate(1);
                }
                self.verdicts.insert((key(&new), key(&old), rules), reasons);
            }
        }
        self.pending.pop_front().map(drop)
    }
}

pub(crate) fn printed_hash(text: &str) -> u32 {
    Guid::of(text, &[], None).prefix()
}

/// Ends a decision that is discarded.
fn undecided() -> ApiError {
    ApiError::new(500, "The request has pending tasks")
}

/// Its methods return `None` if a task is too large for it, or is stopped.
struct Worker<'w> {
    references: &'w dyn Fn(&Schema) -> Option<Result<References>>,
    should_stop: &'w dyn Fn() -> bool,
    memory: &'w Memory,
    /// Whether it may wait for memory.
    may_block: bool,
    /// The new schema of the comparisons. A waiting request keeps none, so the number of threads limits their memory.
    new: Option<Result<Measured<ParsedSchema>>>,
}

/// A part of a schema, with the memory that the schema takes once it is parsed.
struct Measured<T> {
    value: T,
    bytes: usize,
}

impl<'w> Worker<'w> {
    fn job(&self, bytes: usize) -> Option<Job<'w>> {
        if self.may_block { Some(self.memory.job(bytes)) } else { self.memory.try_job(bytes) }
    }

    /// Runs `parse` with the schema's references, once there is memory for it.
    fn with_memory<T>(
        &self,
        schema: &Schema,
        parse: impl FnOnce(References) -> Result<T>,
    ) -> Option<Result<Measured<T>>> {
        let measure = |value| Ok(Measured { bytes: self.memory.schema_bytes(schema.text(), &value)?, value });
        let Measured { value: references, bytes } = match (self.references)(schema)?.and_then(measure) {
            Ok(references) => references,
            Err(error) => return Some(Err(error)),
        };

        // The syntax tree exists beside the result.
        let _job = self.job(2 * bytes)?;
        Some(parse(references).map(|value| Measured { value, bytes }))
    }

    fn parse(&self, schema: &Schema) -> Option<Result<Measured<ParsedSchema>>> {
        self.with_memory(schema, |references| {
            Ok(ParsedSchema::parse_stored(schema.format(), schema.text(), &references)?.within(self.memory))
        })
    }

    fn print(&self, schema: &Schema, form: Form) -> Option<Result<String>> {
        let printed = self.with_memory(schema, |references| {
            let parse = || ParsedSchema::parse_stored(schema.format(), schema.text(), &references);
            Ok(match form {
                Form::Stored => parse()?.text(),
                Form::Normalized => parse()?.normalized(),
                Form::Resolved => parse()?.resolved()?,
                Form::Serialized => parse()?.serialized(),
                Form::Identity => parse()?.identity(),
                Form::Legacy { normalizes } => {
                    ParsedSchema::legacy_text(schema.format(), schema.text(), &references, normalizes)?
                }
                Form::Validated { is_relaxed } => {
                    let parse = if is_relaxed { ParsedSchema::parse_relaxed } else { ParsedSchema::parse };
                    parse(schema.format(), schema.text(), &references).map(|_| String::new())?
                }
            })
        });
        Some(printed?.map(|printed| printed.value))
    }

    fn compare(&mut self, new: &Schema, old: &Schema, (level, policy, is_latest): Rules) -> Option<Vec<String>> {
        if self.new.is_none() {
            self.new = self.parse(new);
        }
        let (new, old) = match (self.new.as_ref()?, self.parse(old)?) {
            (Ok(new), Ok(old)) => (new, old),
            (Err(error), _) => return Some(vec![error.to_string()]),
            (_, Err(error)) => return Some(vec![format!("the old schema cannot be compared: {error}")]),
        };

        let _job = self.job(new.bytes + old.bytes)?;
        let (new, old) = (&new.value, &old.value);
        let mut reasons = Vec::new();
        for direction in level.directions {
            reasons.extend(new.incompatibilities_unless(old, *direction, policy, is_latest, self.should_stop)?);
        }
        reasons.dedup();
        Some(reasons)
    }
}
