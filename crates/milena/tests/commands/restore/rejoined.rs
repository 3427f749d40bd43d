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
    assert!(plan["partitions"][0]["remote_bytes"].as_u64() > Some(600), "{plan}");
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

#[test]
fn damage_before_the_stranded_records_of_a_remote_segment_does_not_lose_them() {
    let store = Store::new();
    let east = store.options().start().unwrap();
    let west = target_options().start().unwrap();
    let configs =
        "-c internal.segment.bytes=4096 -c index.interval.bytes=1 -c local.retention.bytes=1 -c retention.ms=-1";
    run(&east, &format!("topic create t -p 1 -c remote.storage.enable=true {configs}"));
    for lines in [1, 100, 100] {
        produce(&east, "t -X linger.ms=1000", &"c\n".repeat(lines));
    }
    write(&east, "t", "a");
    run(&west, &format!("mirror create m --from {} --execute", east.addr()));
    run(&west, "mirror describe m --wait 1m");
    run(&west, "mirror promote m --force --execute");
    write(&east, "t", "XYZ");
    await_output(&east, "kafka-get-offsets {at} --topic t --time earliest-local", 0, "t:0:204\n");

    // The search reads only the last common records. The magic byte of the first one is at 16.
    run(&west, "topic delete-records t:0:201");
    let log = store.files("/t-").into_iter().find(|path| path.extension() == Some("log".as_ref())).unwrap();
    let mut bytes = fs::read(&log).unwrap();
    bytes[16] = 9;
    fs::write(&log, bytes).unwrap();

    // The partition does not lead afterwards, because its producers' state at the cut needs the damaged batch.
    let resync = format!("mirror resync m --from {} --keep-history --execute", west.addr());
    let resync = command(&east, &resync).spawn().unwrap();
    wait_until("the saving", || east.log().contains("a remote segment is cut"));
    terminate(resync);
    assert_has(&quarantined(&east), &["payload: X", "payload: Y", "payload: Z"]);
}
