//! When files are deleted, and which are not.

use std::time::Duration;

use super::*;

#[test]
fn a_deletion_is_due_whatever_the_wall_clock_does() {
    let node = Node::new();
    node.write_file("/old", 1);
    let clock = Arc::new(SimClock::new(1 << 40));
    let env = Env::threaded(clock.clone(), Arc::new(node.disk.clone()));
    let storage = Storage::lock(&env, NODE, vec![("/".into(), Ok(id(101)))], Path::new("/")).unwrap();
    storage.remove_later(["/old".into()], 1000);
    let size_after = |now_ms| {
        clock.set_now_ms(now_ms);
        clock.advance(Duration::from_millis(500));
        storage.delete_due();
        node.disk.used_bytes(Path::new("/old"))
    };
    assert_eq!([1 << 41, 0].map(size_after), [1, 0]);
}
