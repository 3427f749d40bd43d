//! Collects the warnings and errors that the hosts of a run log, whatever `RUST_LOG` prints.

use std::cell::RefCell;
use std::fmt;

use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

/// Later ones are dropped, because most tests never take them.
const MAX_WARNINGS: usize = 10_000;

thread_local! {
    static LOGGED: RefCell<Vec<Warning>> = RefCell::default();
}

/// A log event at the level WARN or ERROR.
#[derive(Debug, Default)]
pub struct Warning {
    /// Whether its level is ERROR.
    pub is_error: bool,
    /// Its text.
    pub message: String,
    /// Its other fields, as `name=value`.
    pub fields: Vec<String>,
}

/// Takes the warnings and errors that this run has logged since the last call.
pub fn take_warnings() -> Vec<Warning> {
    LOGGED.take()
}

pub(crate) struct Warnings;

impl<S: Subscriber> Layer<S> for Warnings {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if LOGGED.with_borrow(Vec::len) == MAX_WARNINGS {
            return;
        }

        let mut warning = Warning { is_error: *event.metadata().level() == Level::ERROR, ..Warning::default() };
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
            "message" => warning.message = format!("{value:?}"),
            name => warning.fields.push(format!("{name}={value:?}")),
        });
        LOGGED.with_borrow_mut(|logged| logged.push(warning));
    }
}
