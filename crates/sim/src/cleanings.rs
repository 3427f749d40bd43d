//! Follows the cleaners' log events, which outlast a removed replica and do not disturb the run.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;

use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

pub(crate) const TARGET: &str = "milena_replica::cleaner";

thread_local! {
    static CLEANED_TO: RefCell<BTreeMap<String, i64>> = RefCell::default();
}

/// The highest offset to which any replica of a partition was compacted in this run.
pub fn cleaned_to(topic: &str, index: i32) -> Option<i64> {
    CLEANED_TO.with_borrow(|offsets| offsets.get(&format!("{topic}-{index}")).copied())
}

pub(crate) struct Cleanings;

impl<S: Subscriber> Layer<S> for Cleanings {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = BTreeMap::new();
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            fields.insert(field.name(), format!("{value:?}"));
        });
        if fields["message"] == "a log is cleaned" {
            let to: i64 = fields["to"].parse().expect("it is an offset");
            CLEANED_TO.with_borrow_mut(|offsets| {
                let highest = offsets.entry(fields["partition"].clone()).or_insert(to);
                *highest = to.max(*highest);
            });
        }
    }
}
