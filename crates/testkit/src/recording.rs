//! Outcomes recorded from Apache Kafka or another Java program, so that a test can compare with them without a JVM.
//!
//! A line of a recording has a case's id, a tab and its outcome. Further lines of the outcome begin with a tab. An id
//! alone has the outcome of the case before it.

use std::fs;

use anyhow::{Context, Result, bail, ensure};

use crate::{cache, generated};

/// A case's id and its outcome. Cases are matched by position, so an id may repeat.
pub type Entry = (String, String);

/// A file of recorded outcomes.
#[derive(Debug, Clone, Copy)]
pub struct Recording {
    /// Its path from the repository's root.
    pub path: &'static str,
    /// The command that calls [`Recording::check`].
    pub command: &'static str,
}

impl Recording {
    /// Returns the outcome of each case.
    ///
    /// # Errors
    /// Unless exactly these cases are recorded, in this order.
    pub fn outcomes(&self, ids: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Vec<String>> {
        let read = || select(parse(&fs::read_to_string(cache::repository().join(self.path))?)?, ids);
        read().with_context(|| self.remedy())
    }

    /// Compares Milena's outcomes with the recorded ones, and returns their number.
    ///
    /// # Errors
    /// When a case or an outcome differs.
    pub fn compare(&self, actual: &[Entry]) -> Result<usize> {
        let recorded = self.outcomes(actual.iter().map(|(id, _)| id))?;
        let differences: String = actual.iter().zip(&recorded).filter_map(difference).collect();
        ensure!(differences.is_empty(), "{differences}\n{}", self.remedy());
        Ok(actual.len())
    }

    /// Compares the live program's outcomes with the recorded ones. With [`generated::SWITCH`], records them first.
    ///
    /// # Errors
    /// As [`Recording::compare`], or when the file cannot be written.
    pub fn check(&self, live: &[Entry]) -> Result<usize> {
        if generated::is_regenerating() {
            fs::write(cache::repository().join(self.path), print(live)).context(self.path)?;
        }
        self.compare(live)
    }

    fn remedy(&self) -> String {
        format!("if {} is out of date, run `{}=1 {}`", self.path, generated::SWITCH, self.command)
    }
}

fn print(entries: &[Entry]) -> String {
    let mut text = String::new();
    let mut previous = None;
    for (id, outcome) in entries {
        text += id;
        if previous.replace(outcome) != Some(outcome) {
            text += &format!("\t{}", outcome.replace('\n', "\n\t"));
        }
        text.push('\n');
    }
    text
}

fn parse(text: &str) -> Result<Vec<Entry>> {
    let mut entries: Vec<Entry> = Vec::new();
    for line in text.split_terminator('\n') {
        let previous = entries.last_mut().map(|(_, outcome)| outcome);
        let (id, outcome) = match (line.split_once('\t'), previous) {
            (Some(("", more)), Some(previous)) => {
                previous.extend(["\n", more]);
                continue;
            }
            (Some((id, outcome)), _) => (id, outcome.to_owned()),
            (None, Some(previous)) => (line, previous.clone()),
            (None, None) => bail!("`{line}` has no outcome"),
        };
        entries.push((id.to_owned(), outcome));
    }
    Ok(entries)
}

fn select(entries: Vec<Entry>, ids: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Vec<String>> {
    let mut entries = entries.into_iter();
    let mut outcomes = Vec::new();
    for id in ids {
        let id = id.as_ref();
        let (recorded, outcome) = entries.next().with_context(|| format!("`{id}` is not recorded"))?;
        ensure!(recorded == id, "`{recorded}` is recorded in place of `{id}`");
        outcomes.push(outcome);
    }
    if let Some((id, _)) = entries.next() {
        bail!("the recording of `{id}` has no case");
    }
    Ok(outcomes)
}

/// The id and the lines that only one of two unequal outcomes has.
fn difference(((id, actual), recorded): (&Entry, &String)) -> Option<String> {
    let surplus = |label: &str, text: &str, other: &str| -> String {
        let mut others: Vec<_> = other.split('\n').collect();
        let mut take = |line: &str| others.iter().position(|other| *other == line).map(|at| others.remove(at));
        text.split('\n').filter(|line| take(line).is_none()).map(|line| format!("\n  {label:8} {line}")).collect()
    };
    (actual != recorded)
        .then(|| format!("\n{id}{}{}", surplus("recorded", recorded, actual), surplus("got", actual, recorded)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_empty_and_multiline_outcomes_are_read_back() {
        let entries = [("a", "1\t2\r\n\n"), ("b", "3"), ("a", "3"), ("c", "")];
        let entries = entries.map(|(id, outcome)| (id.to_owned(), outcome.to_owned()));
        assert_eq!(parse(&print(&entries)).unwrap(), entries);
    }

    #[test]
    fn the_cases_must_be_the_recorded_ones() {
        let error = |ids: &str| select(parse("a\t1\nb\n").unwrap(), ids.split(' ')).unwrap_err().to_string();
        assert_eq!(error("a b c"), "`c` is not recorded");
        assert_eq!(error("a"), "the recording of `b` has no case");
        assert_eq!(error("b a"), "`a` is recorded in place of `b`");
    }
}
