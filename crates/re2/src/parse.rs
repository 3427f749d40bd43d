//! The syntax of RE2/J. Only whether a whole name matches is of interest, so captures and greediness have no effect.

use std::collections::BTreeSet;

use crate::Error;
use crate::class::{Class, Set};
use crate::program::{Assertion, Program, State, is_word_character};

/// The highest count in `{min,max}`.
const MAX_COUNT: usize = 1000;

#[derive(Clone, Copy, Default)]
struct Flags {
    ignores_case: bool,
    is_multi_line: bool,
    dot_matches_newline: bool,
}

/// An open group, or the whole expression. Positions are indexes of states.
#[derive(Default)]
struct Group {
    flags: Flags,
    start: usize,
    /// The start of the current alternative.
    alternative: usize,
    /// The exits of the earlier alternatives.
    exits: Vec<usize>,
    /// The start of the operand of a repetition that would come next.
    operand: Option<usize>,
}

#[derive(Default)]
struct Parser<'t> {
    rest: &'t str,
    program: Program,
    group: Group,
    outer_groups: Vec<Group>,
    group_names: BTreeSet<&'t str>,
    /// Set once `rest` is known to have no `:]`. To search again at each `[:` would take quadratic time.
    lacks_posix_end: bool,
}

pub(crate) fn parse(expression: &str) -> Result<Program, Error> {
    let mut parser = Parser { rest: expression, ..Parser::default() };
    let mut follows_repetition = false;
    while let Some(character) = parser.take() {
        match parser.counts(character)? {
            Some(_) if follows_repetition => return Err(Error::NestedRepetition),
            Some((min, max)) => {
                parser.skip("?");
                let operand = parser.group.operand.ok_or(Error::NothingToRepeat)?;
                parser.program.repeat(operand, min, max)?;
            }
            None => parser.item(character)?,
        }
        // RE2/J also rejects a repetition of a `{` that is a literal.
        follows_repetition = matches!(character, '*' | '+' | '?' | '{');
    }

    if !parser.outer_groups.is_empty() {
        return Err(Error::UnclosedGroup);
    }
    parser.program.join(&parser.group.exits);
    Ok(parser.program)
}

impl<'t> Parser<'t> {
    fn take(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let first = characters.next();
        self.rest = characters.as_str();
        first
    }

    /// Skips `prefix` if it comes next.
    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Returns the text before `end`, and skips both.
    fn take_until(&mut self, end: &str) -> Option<&'t str> {
        let (text, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(text)
    }

    /// Reads the minimum and the maximum, if `first` starts a repetition operator.
    fn counts(&mut self, first: char) -> Result<Option<(usize, Option<usize>)>, Error> {
        let counts = match first {
            '*' => (0, None),
            '+' => (1, None),
            '?' => (0, Some(1)),
            '{' => {
                let Some((min, max, rest)) = braced_counts(self.rest) else { return Ok(None) };
                if !(min..=MAX_COUNT).contains(&max.unwrap_or(min)) {
                    return Err(Error::RepetitionCount);
                }
                self.rest = rest;
                (min, max)
            }
            _ => return Ok(None),
        };
        Ok(Some(counts))
    }

    /// Reads anything but a repetition operator.
    fn item(&mut self, first: char) -> Result<(), Error> {
        let flags = self.group.flags;
        match first {
            '(' => self.open_group(),
            ')' => {
                let outer = self.outer_groups.pop().ok_or(Error::UnopenedGroup)?;
                let closed = std::mem::replace(&mut self.group, outer);
                self.program.join(&closed.exits);
                self.group.operand = Some(closed.start);
                Ok(())
            }
            '|' => {
                self.group.exits.push(self.program.end_alternative(self.group.alternative)?);
                self.group.alternative = self.program.end();
                self.group.operand = None;
                Ok(())
            }
            '^' if flags.is_multi_line => self.push_assertion(Assertion::LineStart),
            '^' => self.push_assertion(Assertion::TextStart),
            '$' if flags.is_multi_line => self.push_assertion(Assertion::LineEnd),
            '$' => self.push_assertion(Assertion::TextEnd),
            '.' if flags.dot_matches_newline => self.push_class(Vec::new(), true),
            '.' => self.push_class(vec![Set::of(vec![('\n'.into(), '\n'.into())])], true),
            '[' => self.bracketed_class(),
            '\\' => self.escape(),
            _ => self.push_literal(first.into()),
        }
    }

    /// Reads what follows `(`. Flags without a colon change the current group, and open none.
    fn open_group(&mut self) -> Result<(), Error> {
        let mut flags = self.group.flags;
        if self.skip("?P<") || self.skip("?<") {
            let name = self.take_until(">").filter(|name| !name.is_empty() && name.chars().all(is_word_character));
            if !self.group_names.insert(name.ok_or(Error::GroupName)?) {
                return Err(Error::DuplicateGroupName);
            }
        } else if self.skip("?") {
            flags = self.flags()?;
            if self.skip(")") {
                self.group.flags = flags;
                return Ok(());
            }
            self.skip(":");
        }

        let start = self.program.end();
        let inner = Group { flags, start, alternative: start, ..Group::default() };
        self.outer_groups.push(std::mem::replace(&mut self.group, inner));
        Ok(())
    }

    /// Reads changes of flags, such as `i-s`, up to a `:` or a `)`.
    fn flags(&mut self) -> Result<Flags, Error> {
        let (changes, rest) = self.rest.split_at(self.rest.find([':', ')']).ok_or(Error::Flags)?);
        self.rest = rest;

        let mut flags = self.group.flags;
        let mut value = true;
        for change in changes.chars() {
            match change {
                'i' => flags.ignores_case = value,
                'm' => flags.is_multi_line = value,
                's' => flags.dot_matches_newline = value,
                'U' => {}
                '-' if value && !changes.ends_with('-') => value = false,
                _ => return Err(Error::Flags),
            }
        }
        Ok(flags)
    }

    /// Reads what follows a backslash outside brackets.
    fn escape(&mut self) -> Result<(), Error> {
        match self.take().ok_or(Error::TrailingBackslash)? {
            'A' => self.push_assertion(Assertion::TextStart),
            'z' => self.push_assertion(Assertion::TextEnd),
            'b' => self.push_assertion(Assertion::WordBoundary),
            'B' => self.push_assertion(Assertion::NoWordBoundary),
            'Q' => {
                let quoted = self.take_until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
                quoted.chars().try_for_each(|character| self.push_literal(character.into()))
            }
            letter => match self.escaped_set(letter)? {
                Some(set) => self.push_class(vec![set], false),
                None => {
                    let code = self.escaped_character(letter)?;
                    self.push_literal(code)
                }
            },
        }
    }

    /// Reads the rest of a class such as `\d` or `\p{Greek}`, if `letter` starts one.
    fn escaped_set(&mut self, letter: char) -> Result<Option<Set>, Error> {
        if !matches!(letter, 'p' | 'P') {
            return Ok(Set::perl(letter));
        }
        let mut buffer = [0; 4];
        let name = match self.take() {
            Some('{') => self.take_until("}"),
            only => only.map(|only| &*only.encode_utf8(&mut buffer)),
        };
        name.and_then(|name| Set::unicode(name, letter == 'P')).map(Some).ok_or(Error::ClassRange)
    }

    /// Reads the rest of an escape that stands for one character, and returns its code point.
    fn escaped_character(&mut self, first: char) -> Result<u32, Error> {
        let code = match first {
            'a' => 0x07,
            'f' => 0x0c,
            'n' => 0x0a,
            'r' => 0x0d,
            't' => 0x09,
            'v' => 0x0b,
            'x' => self.hexadecimal().ok_or(Error::Escape)?,
            '0'..='7' => {
                let length = self.rest.chars().take(2).take_while(|digit| digit.is_digit(8)).count();
                // A single digit would be a backreference.
                if length == 0 && first != '0' {
                    return Err(Error::Escape);
                }
                let (digits, rest) = self.rest.split_at(length);
                self.rest = rest;
                number(std::iter::once(first).chain(digits.chars()), 8).ok_or(Error::Escape)?
            }
            _ if first.is_ascii_alphanumeric() => return Err(Error::Escape),
            _ => first.into(),
        };
        Ok(code)
    }

    /// Reads two digits, or any number of them in braces.
    fn hexadecimal(&mut self) -> Option<u32> {
        if self.skip("{") {
            number(self.take_until("}").filter(|digits| !digits.is_empty())?.chars(), 16)
        } else {
            number([self.take()?, self.take()?], 16)
        }
    }

    /// Reads what follows `[`.
    fn bracketed_class(&mut self) -> Result<(), Error> {
        let is_negated = self.skip("^");
        let mut sets = Vec::new();
        let mut ranges = Vec::new();

        // A `]` that comes first is a literal, and so is a `-` that cannot be part of a range.
        while (sets.is_empty() && ranges.is_empty()) || !self.skip("]") {
            if let Some(set) = self.named_set()? {
                sets.push(set);
                continue;
            }
            let first = self.class_character()?;
            let last = if !self.rest.starts_with("-]") && self.skip("-") { self.class_character()? } else { first };
            if last < first {
                return Err(Error::ClassRange);
            }
            ranges.push((first, last));
        }

        if !ranges.is_empty() {
            sets.push(Set::of(ranges));
        }
        self.push_class(sets, is_negated)
    }

    /// Reads a class within brackets, such as `[:alpha:]` or `\d`, if one comes next.
    fn named_set(&mut self) -> Result<Option<Set>, Error> {
        let start = self.rest;
        let mut set = None;
        if self.rest.starts_with("[:") && !self.lacks_posix_end {
            match self.take_until(":]") {
                Some(text) => set = Some(text.strip_prefix("[:").and_then(Set::posix).ok_or(Error::ClassRange)?),
                None => self.lacks_posix_end = true,
            }
        } else if self.skip(r"\")
            && let Some(letter) = self.take()
        {
            set = self.escaped_set(letter)?;
        }

        if set.is_none() {
            self.rest = start;
        }
        Ok(set)
    }

    fn class_character(&mut self) -> Result<u32, Error> {
        match self.take().ok_or(Error::UnclosedClass)? {
            '\\' => {
                let first = self.take().ok_or(Error::TrailingBackslash)?;
                self.escaped_character(first)
            }
            character => Ok(character.into()),
        }
    }

    fn push_literal(&mut self, code: u32) -> Result<(), Error> {
        if self.group.flags.ignores_case {
            return self.push_class(vec![Set::of(vec![(code, code)])], false);
        }
        self.group.operand = Some(self.program.end());
        self.program.push(State::Literal(code))
    }

    fn push_assertion(&mut self, assertion: Assertion) -> Result<(), Error> {
        self.group.operand = Some(self.program.end());
        self.program.push(State::Assert(assertion))
    }

    fn push_class(&mut self, sets: Vec<Set>, is_negated: bool) -> Result<(), Error> {
        self.group.operand = Some(self.program.end());
        self.program.push_class(Class { sets, is_negated, ignores_case: self.group.flags.ignores_case })
    }
}

/// Splits `min}`, `min,}` or `min,max}` off a text. Before any other text, a `{` is a literal.
fn braced_counts(text: &str) -> Option<(usize, Option<usize>, &str)> {
    let (min, rest) = count(text)?;
    if let Some(rest) = rest.strip_prefix(",}") {
        return Some((min, None, rest));
    }
    let (max, rest) = rest.strip_prefix(',').map_or(Some((min, rest)), count)?;
    Some((min, Some(max), rest.strip_prefix('}')?))
}

/// Splits a decimal number without leading zeros off a text.
fn count(text: &str) -> Option<(usize, &str)> {
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    let is_number = digits == "0" || digits.starts_with(|first| first != '0');
    is_number.then(|| (digits.parse().unwrap_or(usize::MAX), rest))
}

/// The code point with these digits.
fn number(digits: impl IntoIterator<Item = char>, radix: u32) -> Option<u32> {
    digits.into_iter().try_fold(0, |code, digit| {
        Some(code * radix + digit.to_digit(radix)?).filter(|code| *code <= u32::from(char::MAX))
    })
}
