//! Compares two schemas that are graphs, with bounded stack, time and memory. A format's [`Rules`] compare one pair of
//! nodes, and ask for the results of other pairs.
//!
//! A round compares each pair once. A pair that is still being compared, or that lies too deep for the stack, is assumed
//! to be compatible. An incompatibility is therefore final. If an assumption proves wrong, the next round starts with
//! only the incompatibilities. Messages are built afterwards, by applying the rules to the incompatible pairs again.

use std::cell::Cell;
use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt::{Arguments, Display};

use crate::limits::MAX_MESSAGES;
use crate::{Direction, Memory, abbreviate};

/// Pairs below this depth are compared later, from an empty stack.
const MAX_RECURSION: usize = 128;
/// A step is about one lookup in a hash table.
const MAX_STEPS: usize = 8_000_000;
/// This limits the table of results to 800,000 pairs.
const STEPS_PER_PAIR: usize = 10;
/// The most that a step adds to that table.
const TABLE_BYTES_PER_STEP: usize = 4;
const BYTES_PER_STEP: usize = 32;
const STEPS_PER_POLL: usize = 16_000;

/// Lets the caller end a comparison.
pub(crate) struct Interrupt<'s> {
    should_stop: &'s dyn Fn() -> bool,
    steps: Cell<usize>,
    has_stopped: Cell<bool>,
    max_steps: usize,
}

impl<'s> Interrupt<'s> {
    pub(crate) fn new(should_stop: &'s dyn Fn() -> bool, memory: &Memory) -> Self {
        let max_steps = MAX_STEPS.min(memory.max_schema_bytes() / TABLE_BYTES_PER_STEP);
        Self { should_stop, steps: Cell::new(0), has_stopped: Cell::new(false), max_steps }
    }

    /// Counts work, and returns whether to go on.
    pub(crate) fn allows(&self, steps: usize) -> bool {
        self.steps.update(|count| count + steps);
        if self.steps.get() >= STEPS_PER_POLL {
            self.steps.set(0);
            self.has_stopped.set(self.has_stopped() || (self.should_stop)());
        }
        !self.has_stopped()
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.has_stopped.get()
    }
}

/// The indexes of a node in the reader's schema and of one in the writer's.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Pair {
    reader: u32,
    writer: u32,
    pub(crate) direction: Direction,
}

impl Pair {
    pub(crate) fn new(reader: usize, writer: usize, direction: Direction) -> Self {
        let narrow = |index| u32::try_from(index).expect("the size of a schema is limited");
        Self { reader: narrow(reader), writer: narrow(writer), direction }
    }

    pub(crate) fn reader(self) -> usize {
        self.reader as usize
    }

    pub(crate) fn writer(self) -> usize {
        self.writer as usize
    }
}

pub(crate) trait Rules {
    /// Reports why the reader cannot read the writer's data. An incompatibility of another pair must never make this
    /// pair compatible.
    fn compare(&self, pair: Pair, comparison: &mut Comparison<'_>);
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Running,
    /// Running, and taken as compatible by a pair below it.
    Assumed,
    /// Taken as compatible, and not yet started.
    Deferred,
    Compatible,
    Incompatible,
}

/// The results for the pair that the rules are comparing.
#[derive(Default)]
struct Findings {
    has_failed: bool,
    /// Whether the two lists are filled.
    is_explaining: bool,
    reasons: Vec<String>,
    /// Incompatible pairs, each with the path that leads to it.
    causes: Vec<(String, Pair)>,
}

pub(crate) struct Comparison<'r> {
    rules: &'r dyn Rules,
    interrupt: &'r Interrupt<'r>,
    states: HashMap<Pair, State>,
    deferred: Vec<Pair>,
    has_wrong_assumption: bool,
    depth: usize,
    steps: usize,
    findings: Findings,
}

/// Messages of the form `path: reason`, or none if the pair is compatible.
pub(crate) fn incompatibilities(
    rules: &dyn Rules,
    root: Pair,
    root_path: &str,
    interrupt: &Interrupt<'_>,
) -> Vec<String> {
    let mut comparison = Comparison {
        rules,
        interrupt,
        states: HashMap::new(),
        deferred: Vec::new(),
        has_wrong_assumption: false,
        depth: 0,
        steps: 0,
        findings: Findings::default(),
    };
    if comparison.decide(root) {
        return Vec::new();
    }
    let mut messages = comparison.explain(root, root_path);
    if messages.is_empty() {
        messages.push("the schemas are too complex to compare; simplify them, or use the level NONE".to_owned());
    }
    messages
}

impl Comparison<'_> {
    /// Counts work, and returns whether the rules should go on with the current pair.
    pub(crate) fn spend(&mut self, steps: usize) -> bool {
        self.steps += steps;
        if !self.interrupt.allows(steps) {
            self.give_up();
        }
        !self.is_exhausted() && (self.findings.is_explaining || !self.findings.has_failed)
    }

    /// As [`spend`](Self::spend), for looking up or comparing `text`.
    pub(crate) fn spend_on(&mut self, text: &str) -> bool {
        self.spend(1 + text.len() / BYTES_PER_STEP)
    }

    /// Whether a pair is compatible. This has no effect on the current pair.
    pub(crate) fn holds(&mut self, pair: Pair) -> bool {
        if !self.spend(1) {
            return true;
        }
        match self.states.get_mut(&pair) {
            Some(State::Incompatible) => return false,
            Some(state @ State::Running) => *state = State::Assumed,
            Some(_) => {}
            None if self.depth < MAX_RECURSION => return self.run(pair, State::Running),
            None => {
                self.steps += STEPS_PER_PAIR;
                self.states.insert(pair, State::Deferred);
                self.deferred.push(pair);
            }
        }
        true
    }

    /// Fails the current pair unless `pair`, which lies at `path` below it, is compatible.
    pub(crate) fn require(&mut self, path: &dyn Display, pair: Pair) {
        if !self.holds(pair) {
            self.findings.has_failed = true;
            if self.findings.is_explaining {
                self.findings.causes.push((path.to_string(), pair));
            }
        }
    }

    /// Fails the current pair.
    pub(crate) fn fail(&mut self, reason: Arguments<'_>) {
        self.findings.has_failed = true;
        if self.findings.is_explaining && self.findings.reasons.len() < MAX_MESSAGES && !self.is_exhausted() {
            self.findings.reasons.push(abbreviate(reason.to_string()));
        }
    }

    /// Fails the current pair because `subject` has these values for the reader and the writer.
    pub(crate) fn differ(&mut self, direction: Direction, subject: &str, reader: &dyn Display, writer: &dyn Display) {
        let (new, old) = direction.order(reader, writer);
        self.fail(format_args!("{subject} is {new} in the new schema and {old} in the old"));
    }

    /// Whether work that cannot be counted may start.
    pub(crate) fn allows_slow_step(&self) -> bool {
        self.interrupt.allows(STEPS_PER_POLL)
    }

    /// Ends the whole comparison as too complex.
    pub(crate) fn give_up(&mut self) {
        self.steps = MAX_STEPS + 1;
    }

    fn is_exhausted(&self) -> bool {
        self.steps > self.interrupt.max_steps
    }

    fn apply_rules(&mut self, pair: Pair, is_explaining: bool) -> Findings {
        let outer = std::mem::replace(&mut self.findings, Findings { is_explaining, ..Findings::default() });
        let rules = self.rules;
        self.steps += STEPS_PER_PAIR;
        self.depth += 1;
        rules.compare(pair, self);
        self.depth -= 1;
        std::mem::replace(&mut self.findings, outer)
    }

    fn run(&mut self, pair: Pair, state: State) -> bool {
        self.states.insert(pair, state);
        let has_failed = self.apply_rules(pair, false).has_failed;
        let previous = self.states.insert(pair, if has_failed { State::Incompatible } else { State::Compatible });
        self.has_wrong_assumption |= has_failed && previous == Some(State::Assumed);
        !has_failed
    }

    /// Whether `root` is proved to be compatible.
    fn decide(&mut self, root: Pair) -> bool {
        while self.holds(root) && !self.is_exhausted() {
            while let Some(pair) = self.deferred.pop().filter(|_| !self.is_exhausted()) {
                self.run(pair, State::Assumed);
            }
            if !std::mem::take(&mut self.has_wrong_assumption) {
                return !self.is_exhausted();
            }
            self.steps += self.states.capacity() / STEPS_PER_PAIR;
            self.states.retain(|_, state| *state == State::Incompatible);
        }
        false
    }

    /// Visits the incompatible pairs breadth first, so that each is reported with its shortest path.
    fn explain(&mut self, root: Pair, root_path: &str) -> Vec<String> {
        let mut messages = Vec::new();
        let mut visited = HashSet::new();
        let mut queue = VecDeque::from([(abbreviate(root_path.to_owned()), root)]);
        while let Some((path, pair)) =
            queue.pop_front().filter(|_| messages.len() < MAX_MESSAGES && !self.is_exhausted())
        {
            let findings = self.apply_rules(pair, true);
            messages.extend(findings.reasons.iter().map(|reason| format!("{path}: {reason}")));
            if visited.insert(pair) {
                // A step for each byte bounds the memory of the queue.
                self.steps += findings.causes.len().saturating_sub(1) * path.len();
                let causes = findings.causes.into_iter().take_while(|_| !self.is_exhausted());
                queue.extend(causes.map(|(step, cause)| (abbreviate(format!("{path}{step}")), cause)));
            }
        }
        messages.truncate(MAX_MESSAGES);
        messages
    }
}
