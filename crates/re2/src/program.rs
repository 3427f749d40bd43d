//! A Thompson automaton, and matching that follows all its paths at once. Nothing here is recursive.

use crate::Error;
use crate::class::Class;

/// Limit of the states, and of the sets in classes. Matching time grows with their number times the name's length, and
/// a short expression can expand to very many states.
pub(crate) const MAX_SIZE: usize = 4096;

/// A state continues with the next one, unless it has an offset. Offsets are relative, so states can be moved and copied.
#[derive(Debug, Clone, Copy)]
pub(crate) enum State {
    Literal(u32),
    /// An index of [`Program::classes`].
    Class(usize),
    Assert(Assertion),
    Jump(isize),
    /// Continues both with the next state and at the offset.
    Fork(isize),
}

/// A condition on the characters before and after a position.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Assertion {
    TextStart,
    TextEnd,
    LineStart,
    LineEnd,
    WordBoundary,
    NoWordBoundary,
}

impl Assertion {
    fn holds(self, before: Option<char>, after: Option<char>) -> bool {
        let is_word = |character: Option<char>| character.is_some_and(is_word_character);
        match self {
            Self::TextStart => before.is_none(),
            Self::TextEnd => after.is_none(),
            Self::LineStart => matches!(before, None | Some('\n')),
            Self::LineEnd => matches!(after, None | Some('\n')),
            Self::WordBoundary => is_word(before) != is_word(after),
            Self::NoWordBoundary => is_word(before) == is_word(after),
        }
    }
}

pub(crate) fn is_word_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Matching starts at the first state, and succeeds if it passes the last one at the end of the name.
#[derive(Debug, Default)]
pub(crate) struct Program {
    states: Vec<State>,
    classes: Vec<Class>,
    /// The number of sets in `classes`.
    sets: usize,
    /// The number of states that `{0}` has removed. They count towards the limit, which also bounds the compile time.
    removed: usize,
}

impl Program {
    /// The index of the next state.
    pub(crate) fn end(&self) -> usize {
        self.states.len()
    }

    pub(crate) fn push(&mut self, state: State) -> Result<(), Error> {
        self.insert(self.end(), state)
    }

    fn insert(&mut self, index: usize, state: State) -> Result<(), Error> {
        if self.states.len() + self.removed == MAX_SIZE {
            return Err(Error::TooLarge);
        }
        self.states.insert(index, state);
        Ok(())
    }

    pub(crate) fn push_class(&mut self, class: Class) -> Result<(), Error> {
        self.sets += class.sets.len();
        if self.sets > MAX_SIZE {
            return Err(Error::TooLarge);
        }
        self.classes.push(class);
        self.push(State::Class(self.classes.len() - 1))
    }

    /// Makes the states from `start` on an alternative to those that follow. Returns its exit, for [`Self::join`].
    pub(crate) fn end_alternative(&mut self, start: usize) -> Result<usize, Error> {
        self.push(State::Jump(0))?;
        self.insert(start, State::Fork(offset(start, self.end() + 1)))?;
        Ok(self.end() - 1)
    }

    /// Lets the exits of alternatives continue with the next state.
    pub(crate) fn join(&mut self, exits: &[usize]) {
        for &exit in exits {
            self.states[exit] = State::Jump(offset(exit, self.end()));
        }
    }

    /// Repeats the states from `start` on.
    pub(crate) fn repeat(&mut self, start: usize, min: usize, max: Option<usize>) -> Result<(), Error> {
        let length = self.end() - start;
        if length == 0 {
            return Ok(());
        }
        if max == Some(0) {
            self.states.truncate(start);
            self.removed += length;
            return Ok(());
        }

        // The states are already there once. Each optional copy starts with a fork that skips all the remaining ones.
        let required = min.max(1);
        for copy in 1..max.unwrap_or(required) {
            if let Some(max) = max.filter(|_| copy >= required) {
                self.push(State::Fork(offset(0, (max - copy) * (length + 1))))?;
            }
            for index in start..start + length {
                self.push(self.states[index])?;
            }
        }

        if max.is_none() {
            self.push(State::Fork(offset(length, 0)))?;
        }
        if min == 0 {
            self.insert(start, State::Fork(offset(start, self.end() + 1)))?;
        }
        Ok(())
    }

    /// For each character, each state is entered and left at most once, and each set is searched at most once.
    pub(crate) fn steps_per_character(&self) -> usize {
        2 * self.states.len() + self.sets
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        // The last position at which each state was entered, and at which each class was tested.
        let mut entered = vec![usize::MAX; self.states.len() + 1];
        let mut tested = vec![(usize::MAX, false); self.classes.len()];
        let mut cases = Vec::new();
        let mut current = vec![0];
        let mut next = Vec::new();
        let mut before = None;

        for (position, after) in name.chars().map(Some).chain([None]).enumerate() {
            while let Some(index) = current.pop() {
                if std::mem::replace(&mut entered[index], position) == position {
                    continue;
                }
                match (self.states.get(index), after) {
                    (None, None) => return true,
                    (Some(&State::Literal(code)), Some(character)) if code == u32::from(character) => {
                        next.push(index + 1);
                    }
                    (Some(&State::Class(class)), Some(character)) => {
                        if tested[class].0 != position {
                            tested[class] = (position, self.classes[class].has(character, &mut cases));
                        }
                        if tested[class].1 {
                            next.push(index + 1);
                        }
                    }
                    (Some(State::Assert(assertion)), _) if assertion.holds(before, after) => current.push(index + 1),
                    (Some(&State::Jump(offset)), _) => current.push(index.wrapping_add_signed(offset)),
                    (Some(&State::Fork(offset)), _) => current.extend([index + 1, index.wrapping_add_signed(offset)]),
                    _ => {}
                }
            }

            if next.is_empty() {
                break;
            }
            std::mem::swap(&mut current, &mut next);
            cases.clear();
            before = after;
        }
        false
    }
}

fn offset(from: usize, to: usize) -> isize {
    to.cast_signed() - from.cast_signed()
}
