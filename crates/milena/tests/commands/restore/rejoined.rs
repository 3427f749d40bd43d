//! The restore of a topic whose rejoin has given up records that the bucket has.

use super::*;
use crate::mirroring::target_options;

/// The output of `log dump` for the `*.cut` files of `t`.
fn quarantined(server: &Server) -> String {
    let files = fs::read_dir(server.data_dir().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    let cut = files.filter(|path| path.extension() == Some("cut".as_ref()));
    cut.map(|path| run(server, &format!("log dump --print-data-log {}", path.display()))).collect()
}

/// Returns the newest backup from before the rejoin.
fn fail_over_and_rejoin(store: &Store, flags: &str, common: &str) -> Value {
    let east = store.options().start().unwrap();
    let west = target_options().start().unwrap();
    run(&east, &format!("topic create t -p 1 -c remote.storage.enable=true -c internal.segment.bytes=1024 {flags}"));
    write(&east, "t", common);
    run(&west, &format!("mirror create m --from {} --execute", east.addr()));
    run(&west, "mirror describe m --wait 1m");
    run(&west, "mirror promote m --force --execute");

    // The first stranded record shares its segment with the last common one.
    produce(&east, "t", "X\n");
    write(&east, "t", "YZ");
    let last_remote = common.len() + 1;
    await_tiered(&east, "t", last_remote as i64);
    if flags.contains("local.retention") {
        let earliest = "kafka-get-offsets {at} --topic t --time earliest-local";
        await_output(&east, earliest, 0, &format!("t:0:{}\n", last_remote + 1));
    }
    let backup = store.await_backup(false);

    let plan = run_json(&east, &format!("mirror resync m --from {} --execute", west.addr()));
    assert_eq!(plan["partitions"][0]["cuts_remote"], true, "{plan}");
    assert_eq!(read(&east, "t --from beginning -e"), common);
    let dump = quarantined(&east);
    let saved = dump.split("payload: ").skip(1).filter_map(|payload| payload.chars().next());
    let mut saved = Vec::from_iter(saved);
    saved.sort_unstable();
    assert_eq!(saved, ['X', 'Y', 'Z'], "{flags}");
    backup
}

#[test]
fn stranded_records_in_the_remote_tier_are_saved_and_no_restore_brings_them_back() {
    for (flags, common) in [
        ("-c local.retention.bytes=1", "ab"),
        ("-c milena.relay.enable=true", "ab"),
        ("-c local.retention.bytes=1 -c milena.relay.enable=true", ""),
    ] {
        let store = Store::new();
        let backup = fail_over_and_rejoin(&store, flags, common);

        let new = store.options().start().unwrap();
        run(&new, &store.restore(&format!("--force --execute --source {}", backup["incarnation"].as_str().unwrap())));
        write(&new, "t", "cd");
        assert_eq!(read(&new, "t --from beginning -e"), format!("{common}cd"), "{flags}");
    }
}
