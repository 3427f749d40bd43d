//! The records of `milena produce` that were not written, by their place in the input.

use milena_client::Error;
use milena_operations::abbreviate;

/// More ranges of lines are summed up.
const MAX_RANGES: usize = 100;

/// The failed records. No record is sent after the first failure, so `buffer.memory` bounds their number.
#[derive(Debug)]
pub(super) struct Failures {
    numbers: Vec<u64>,
    /// The first error. One about a record itself replaces that of its neighbours in the batch.
    error: Error,
    /// The records that have this error.
    causes: Vec<u64>,
    /// Whether a broker may have written one of them, whose acknowledgement is missing.
    is_in_doubt: bool,
}

/// What the numbers of records count, from 1.
#[derive(Debug, Default)]
pub(super) enum Origin {
    #[default]
    Lines,
    Files(Vec<String>),
}

impl Origin {
    /// Such as `lines 1-3, 7`.
    pub(super) fn name(&self, mut numbers: Vec<u64>) -> String {
        numbers.sort();
        let plural = if numbers.len() == 1 { "" } else { "s" };
        match self {
            Self::Files(names) => {
                format!("file{plural} {}", abbreviate(numbers.iter().map(|number| &names[*number as usize - 1])))
            }
            Self::Lines => {
                let runs = numbers.chunk_by(|one, next| one + 1 == *next);
                if let [first, .., last] = numbers[..]
                    && runs.clone().count() > MAX_RANGES
                {
                    return format!("{} of the lines {first}-{last}", numbers.len());
                }
                let ranges = runs.map(|run| match run {
                    [first, .., last] => format!("{first}-{last}"),
                    _ => run[0].to_string(),
                });
                format!("line{plural} {}", Vec::from_iter(ranges).join(", "))
            }
        }
    }
}

impl Failures {
    pub(super) fn new(number: u64, error: Error) -> Self {
        Self { numbers: vec![number], is_in_doubt: error.is_retriable(), error, causes: vec![number] }
    }

    pub(super) fn add(&mut self, number: u64, error: Error) {
        self.numbers.push(number);
        self.is_in_doubt |= error.is_retriable();
        if self.error.is_caused_by_other_records() && error.code().is_some() && !error.is_caused_by_other_records() {
            self.error = error;
            self.causes = vec![number];
        } else if error.to_string() == self.error.to_string() {
            self.causes.push(number);
        }
    }

    /// The error of the command, which has sent `sent` records.
    pub(super) fn into_error(self, topic: &str, sent: u64, origin: &Origin) -> anyhow::Error {
        let count = self.numbers.len();
        let doubt = if self.is_in_doubt { ", or not acknowledged" } else { "" };
        let is_rejection = self.error.code().is_some() && !self.error.is_caused_by_other_records();

        let mut error = anyhow::Error::from(self.error);
        if is_rejection && self.causes.len() < count {
            error = error.context(format!("the broker has rejected {}", origin.name(self.causes)));
        }
        let records = origin.name(self.numbers);
        error.context(format!("topic {topic}: {count} of {sent} records were not written{doubt} ({records})"))
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::ErrorCode;

    use super::*;

    #[test]
    fn a_missing_acknowledgement_beside_a_rejection_leaves_a_doubt() {
        let mut failures = Failures::new(3, ErrorCode::INVALID_RECORD.into());
        failures.add(4, ErrorCode::REQUEST_TIMED_OUT.into());
        let text = failures.into_error("t", 4, &Origin::Lines).to_string();
        assert_eq!(text, "topic t: 2 of 4 records were not written, or not acknowledged (lines 3-4)");
    }

    #[test]
    fn scattered_lines_are_named_by_their_first_and_last() {
        assert_eq!(Origin::Lines.name((1..1000).step_by(2).collect()), "500 of the lines 1-999");
    }
}
