//! Reads, filters and formats records.

pub(crate) mod decoder;
pub(crate) mod export;
pub(crate) mod fetch;
pub(crate) mod payload;
pub(crate) mod query;
pub(crate) mod scan;
