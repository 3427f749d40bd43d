//! Reads the record that is to be copied or returned.

use milena_http::StatusCode;
use milena_operations::dead_letters::{Access, Error, Place};

use super::fetch::blocking;
use crate::context::Context;
use crate::error::{PageError, Result};

/// Parses `PARTITION:OFFSET`.
pub(crate) fn parse_place(text: &str) -> Result<Place> {
    let place = text.split_once(':').and_then(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok()));
    place.ok_or_else(|| PageError::invalid(format!("`{text}` is not a partition and an offset, such as 0:42.")))
}

/// The visitor's login, and the limits of all visitors' reads.
pub(crate) fn access(cx: &Context) -> Access {
    Access {
        admin: cx.admin().clone(),
        memory: cx.options.read_memory().clone(),
        run: |job| {
            let work = move || {
                job();
                Ok(())
            };
            // The job's caller notices that it has no result.
            Box::pin(async move { _ = blocking(work).await })
        },
    }
}

impl From<Error> for PageError {
    fn from(error: Error) -> Self {
        let caused = |subject: String, cause: Self| Self::new(cause.status, format!("{subject}: {cause}"));
        let text = error.to_string();
        match error {
            Error::Topic { topic, source } | Error::Rejected { topic, source } => {
                caused(format!("Topic {topic}"), source.into())
            }
            Error::Transaction { id, source } => caused(format!("Transactional id {id}"), source.into()),
            Error::NoSource(Some(cause)) => caused(text, (*cause).into()),
            Error::Unreadable(cause) => cause.into(),
            Error::NoRecord(..) | Error::NoSource(None) => Self::not_found(text),
            Error::Fenced => Self::new(StatusCode::CONFLICT, text),
            Error::Decoding | Error::TooManyReceipts(_) => Self::internal(text),
            _ => Self::invalid(text),
        }
    }
}
