//! The flags that select records by their content.

use anyhow::Result;
use milena_operations::filter::Filter;

use crate::failure::usage;

const HEADING: &str = "Filter options (can be repeated; all must match)";

/// The flags of `consume` and `topic redrive`.
#[derive(clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// Selects the records whose key contains this text, ignoring case and the spelling of JSON
    #[arg(long, value_name = "TEXT", help_heading = HEADING, allow_negative_numbers = true)]
    key: Vec<String>,
    /// As --key, for the value
    #[arg(long, value_name = "TEXT", help_heading = HEADING, allow_negative_numbers = true)]
    value: Vec<String>,
    /// As --key, for any header, written as name=value
    #[arg(long, short = 'H', value_name = "TEXT", help_heading = HEADING)]
    header: Vec<String>,
    /// Compares a field of a JSON value with =, !=, <, <=, >, >= or ~ (contains), such as 'customer.name=Ada'. @key,
    /// @value and @header.NAME are those parts of the record. `and` and `or` join comparisons
    #[arg(long, value_name = "COMPARISON", help_heading = HEADING)]
    field: Vec<String>,
}

impl Arguments {
    /// Fails for a comparison that is not valid.
    pub fn parse(&self) -> Result<Filter> {
        let mut filter = Filter::default();
        self.key.iter().for_each(|text| filter.add_key(text));
        self.value.iter().for_each(|text| filter.add_value(text));
        self.header.iter().for_each(|text| filter.add_header(text));
        self.field.iter().try_for_each(|text| filter.add_field(text)).map_err(|reason| usage!("--field {reason}"))?;
        Ok(filter)
    }
}
