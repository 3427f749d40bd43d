//! The patterns of a schema, with their meaning in Java, where Confluent's serializers check them.

use std::collections::HashMap;
use std::sync::Arc;

use fancy_regex::{Expr, Regex, RegexBuilder};
use milena_memory::Lease;
use milena_pattern::{PatternError, translate_pattern};
use parking_lot::Mutex;

use crate::{Memory, Result, SchemaError};

const MAX_PATTERN_BYTES: usize = 16 << 10;
/// Ordinary patterns compile within the first of these sizes. The last is the limit, unless the memory is smaller.
const COMPILED_BYTES: [usize; 3] = [32 << 10, 1 << 20, 10 << 20];
/// Each such number of counts and Unicode classes in a pattern gets an equal share of the limit.
const PARTS_PER_SHARE: usize = 8;
/// Maximum sum of those sizes for one schema. The memory for schemas limits their sum over all.
const MAX_CACHED_BYTES: usize = 32 << 20;
/// Maximum product of that size and the length of a text. A match cannot be interrupted.
const MAX_WORK: u64 = 1 << 37;
/// Constructs that can scan the text again from each position, which does not count as backtracking.
const RESCANNING: [&str; 7] = ["(?=", "(?!", "(?<=", "(?<!", "(?>", "++", "*+"];
const MAX_RESCANNED_BYTES: u64 = 64 << 10;
const LINE_BREAKS: [char; 5] = ['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}'];

/// Compiles patterns when they are first used.
#[derive(Default)]
pub(super) struct Patterns {
    cache: Mutex<Cache>,
    memory: Memory,
}

#[derive(Default)]
struct Cache {
    /// For texts without line breaks, where `$` needs no look-ahead, and for the others.
    compiled: [HashMap<String, Result<Arc<Compiled>>>; 2],
    lease: Option<Lease>,
}

struct Compiled {
    regex: Regex,
    bytes: usize,
    max_text_bytes: u64,
}

impl Patterns {
    pub(super) fn new(memory: &Memory) -> Self {
        Self { cache: Mutex::default(), memory: memory.clone() }
    }

    /// Whether the pattern matches a part of the text. Fails if it cannot be compiled, or backtracks too much.
    pub(super) fn is_match(&self, pattern: &str, text: &str) -> Result<bool> {
        let compiled = self.cache.lock().get(pattern, text.contains(LINE_BREAKS), &self.memory)?;
        if text.len() as u64 > compiled.max_text_bytes {
            let limit = compiled.max_text_bytes;
            return Err(SchemaError::Record(format!(
                "the pattern {pattern:.100} is too complex for more than {limit} bytes"
            )));
        }
        compiled
            .regex
            .is_match(text)
            .map_err(|error| SchemaError::Record(format!("the pattern {pattern:.100}: {error}")))
    }
}

impl Cache {
    fn get(&mut self, pattern: &str, has_line_breaks: bool, memory: &Memory) -> Result<Arc<Compiled>> {
        let variant = usize::from(has_line_breaks);
        if let Some(regex) = self.compiled[variant].get(pattern) {
            return regex.clone();
        }

        let regex = compile(pattern, has_line_breaks, memory.max_schema_bytes()).map(Arc::new);
        let bytes = regex.as_ref().map_or(COMPILED_BYTES[0], |compiled| compiled.bytes);
        if self.lease.as_ref().is_some_and(|own| own.bytes() > MAX_CACHED_BYTES) {
            *self = Self::default();
        }

        // Without space, the patterns so far stay, or each record would compile all of them again.
        if memory.share().free() >= bytes + memory.share().limit() / 4 {
            let lease = self.lease.get_or_insert_with(|| memory.share().empty());
            lease.resize(lease.bytes() + bytes);
            self.compiled[variant].insert(pattern.to_owned(), regex.clone());
        }
        regex
    }
}

fn compile(pattern: &str, has_line_breaks: bool, max_bytes: usize) -> Result<Compiled> {
    let text = translate(pattern, has_line_breaks).map_err(|error| invalid(pattern, &error))?;
    let [small, medium, large] = COMPILED_BYTES.map(|bytes| bytes.min(max_bytes));
    let rescans = RESCANNING.iter().any(|construct| pattern.contains(construct));
    // The engine limits each part, such as a look-ahead, on its own. Counts and Unicode classes make a part large.
    let large_parts: usize = ["{", r"\p", r"\P"].iter().map(|start| pattern.matches(start).count()).sum();
    let shares = 1 + large_parts / PARTS_PER_SHARE;
    let build = |text: &str, bytes: usize| -> Result<Compiled> {
        let share = bytes.min(large / shares);
        let regex =
            RegexBuilder::new(text).delegate_size_limit(share).build().map_err(|error| invalid(pattern, &error))?;
        let max_text_bytes = (MAX_WORK / bytes as u64).min(if rescans { MAX_RESCANNED_BYTES } else { u64::MAX });
        Ok(Compiled { regex, bytes: share * shares, max_text_bytes })
    };
    build(&text, small)
        .or_else(|_| build(&text, medium))
        // An automaton for `\p{L}{1,255}` has 255 copies of the class. Before a look-ahead, the engine counts instead.
        .or_else(|_| build(&format!(r"(?:{text})(?![^\s\S])"), medium))
        .or_else(|_| build(&text, large))
}

/// Accepts what is valid in Java, even if it cannot be compiled here.
pub(super) fn check_syntax(pattern: &str) -> Result<()> {
    match translate(pattern, false) {
        Ok(_) | Err(PatternError::Unsupported(_)) => Ok(()),
        Err(error) => Err(invalid(pattern, &error)),
    }
}

fn translate(pattern: &str, has_line_breaks: bool) -> Result<String, PatternError> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(PatternError::Expected("at most 16 KiB"));
    }
    match translate_pattern(pattern, has_line_breaks) {
        // The engine knows JavaScript's `\p{Letter}` and `\u{e9}`.
        Err(_)
            if [r"\p{", r"\P{", r"\u{"].iter().any(|it| pattern.contains(it)) && Expr::parse_tree(pattern).is_ok() =>
        {
            Ok(pattern.to_owned())
        }
        translated => translated,
    }
}

fn invalid(pattern: &str, cause: &dyn std::error::Error) -> SchemaError {
    SchemaError::Schema(format!("the pattern {pattern:.100}: {cause}"))
}
