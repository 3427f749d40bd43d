//! The record tables of the coordinator topics.

use milena_protocol::coordinator_record::{Coordinator, find};

#[test]
fn a_record_type_means_another_record_in_each_topic() {
    let key = |coordinator| {
        let record = find(coordinator, 0).expect("every coordinator has a record of type 0");
        (record.key)(&[0, 1, b'x', 0, 0, 0, 0, 0, 0]).ok().map(|json| json.to_string())
    };
    assert_eq!(key(Coordinator::Transaction).as_deref(), Some(r#"{"transactionalId":"x"}"#));
    assert_eq!(key(Coordinator::Group).as_deref(), Some(r#"{"group":"x","topic":"","partition":0}"#));
    assert!(find(Coordinator::Share, 2).is_none());
}
