//! The records of `milena produce` that were not written, by their place in the input.

use milena_client::Error;
use milena_operations::abbreviate;
use milena_ordered::SortIndirect;

/// The failed records. No record is sent after the first failure, so `buffer.memory` bounds their number.
#[derive(Debug)]
pub(super) struct Failures {
    numbers: Vec<u64>,
    /// The first error. One about a record itself replaces that of its neighbours in the batch.
    error: Error,
    /// The records that have this error.
    causes: Vec<u64>,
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
        numbers.sort_indirect();
        let plural = if numbers.len() == 1 { "" } else { "s" };
        match self {
            Self::Files(names) => {
                format!("file{plural} {}", abbreviate(numbers.iter().map(|number| &names[*number as usize - 1])))
            }
            Self::Lines => {
                let ranges = numbers.chunk_by(|one, next| one + 1 == *next).map(|run| match run {
                    [first, .., last] => format!("{first}-{last}"),
                    _ => run[0].to_string(),
                });
                format!("line{plural} {}", abbreviate(ranges))
            }
        }
    }
}

impl Failures {
    pub(super) fn new(number: u64, error: Error) -> Self {
        Self { numbers: vec![number], error, causes: vec![number] }
    }

    pub(super) fn add(&mut self, number: u64, error: Error) {
        self.numbers.push(number);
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
        // The broker may have written a record whose acknowledgement is missing.
        let doubt = if self.error.is_retriable() { ", or not acknowledged" } else { "" };
        let is_rejection = self.error.code().is_some() && !self.error.is_caused_by_other_records();

        let mut error = anyhow::Error::from(self.error);
        if is_rejection && self.causes.len() < count {
            error = error.context(format!("the broker has rejected {}", origin.name(self.causes)));
        }
        let records = origin.name(self.numbers);
        error.context(format!("topic {topic}: {count} of {sent} records were not written{doubt} ({records})"))
    }
}
