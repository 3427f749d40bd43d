//! The entry point of the child processes that other tests start.

use crate::common::child::serve_if_requested;

#[test]
fn serves_when_started_by_another_test() {
    serve_if_requested();
}
