//! The restore of a mirror's topics.

use super::*;
use crate::mirroring::target_options;

#[test]
fn copied_and_frozen_topics_return_writable_with_their_offsets() {
    let source = target_options().start().unwrap();
    for name in ["copied", "frozen"] {
        topic(&source, name, 1, "deleted\ndeleted\n");
        run(&source, &format!("topic delete-records {name}:0:2"));
    }
    let store = Store::new();
    let old = store.options().start().unwrap();
    run(&old, &format!("mirror create m --from {} {} --execute", source.addr(), TIERED.replace("-c ", "--set ")));
    write(&source, "copied", "abc");
    write(&source, "frozen", "a");
    run(&old, "mirror describe m --wait 1m");
    run(&old, "mirror promote m --topic frozen --force --gap 100 --execute");
    write(&old, "frozen", "bc");
    run(&old, "mirror freeze --topic frozen --execute");
    await_tiered(&old, "copied", 3);
    await_tiered(&old, "frozen", 103);
    let backup = store.await_backup(false);
    assert!(!backup.to_string().contains("milena.mirror"), "{backup}");
    drop(old);

    let new = store.options().start().unwrap();
    run(&new, &store.restore(&format!("--force --execute --source {}", backup["incarnation"].as_str().unwrap())));
    assert_eq!(run_json(&new, "mirror list"), json!([]));
    for (name, offset_of_b) in [("copied", 3), ("frozen", 103)] {
        write(&new, name, "z");
        assert_eq!(read(&new, &format!("{name} --from beginning -e")), "abz");
        assert_eq!(read(&new, &format!("{name}:0 --from {offset_of_b} -e")), "bz");
    }
}
