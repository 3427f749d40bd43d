//! The entry point of the child processes that other tests start.

use crate::common::TempDir;
use crate::common::child::{Process, serve_if_requested};
use crate::common::requests::create_topic;

#[test]
fn serves_when_started_by_another_test() {
    serve_if_requested();

    let dir = TempDir::with_prefix("milena-child-").unwrap();
    let process = Process::start(dir.path());
    create_topic(&mut process.client(), "t", 1, &[]);
}
