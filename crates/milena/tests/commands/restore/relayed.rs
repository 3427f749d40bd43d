//! The records after the last segment come from the relay's objects.

use super::*;

const OBJECTS: &str = "+milena/relay/";

/// The objects that have a record of [`write`].
fn objects_with(store: &Store, letter: char) -> Vec<PathBuf> {
    let has_record = |path: &PathBuf| {
        let is_complete = path.file_name().is_some_and(|name| name.len() == 16);
        is_complete && String::from_utf8_lossy(&fs::read(path).unwrap()).contains(&format!("{letter:600}"))
    };
    store.files(OBJECTS).into_iter().filter(has_record).collect()
}

/// Loses a node whose topic has no segment in the store. Each word gets objects of its own, and `X` is aborted.
fn lose(store: &Store, words: &[&str]) {
    let old = store.options().set("milena.relay.linger.ms", "2000").start().unwrap();
    store.await_backup(false);
    run(&old, "topic create t -p 2 -c remote.storage.enable=true -c milena.relay.enable=true");
    for word in words {
        word.chars().for_each(|letter| transact(&old, &letter.to_string(), letter != 'X'));
        let last = word.chars().last().unwrap().to_ascii_uppercase();
        write(&old, "t", &last.to_string());
        wait_until("the upload", || !objects_with(store, last).is_empty());
    }
    store.await_backup(false);
}

#[test]
fn a_tail_is_restored_with_its_transactions_and_a_rehearsal_only_counts_it() {
    let store = Store::new();
    lose(&store, &["aXb"]);
    let rehearsal = store.options().start().unwrap();
    assert_output(
        &rehearsal,
        &store.restore("--rehearse --execute"),
        0,
        "only a real restore takes from the relay's objects: 7 offsets",
    );
    drop(rehearsal);
    let new = store.options().start().unwrap();
    let plan = run_json(&new, &store.restore("--force"));
    assert_eq!((&plan["relayed_offsets"], &plan["topics"][0]["ranges"][0]["end"]), (&json!(7), &json!(7)));
    assert!(store.files(".log").is_empty());
    run(&new, &store.restore("--force --execute"));
    write(&new, "t", "c");
    assert_eq!(read(&new, "t --from beginning -e"), "abBc");
    run(&new, "log verify --topic t");

    // The next tail continues that segment, in the epoch of the new cluster.
    wait_until("the upload", || !objects_with(&store, 'c').is_empty());
    store.await_backup(false);
    drop(new);
    let third = store.options().start().unwrap();
    run(&third, &store.restore("--force --execute"));
    assert_eq!(read(&third, "t --from beginning -e"), "abBc");
}

#[test]
fn the_plan_names_a_transaction_whose_marker_no_object_has() {
    let store = Store::new();
    let old = store.options().start().unwrap();
    run(&old, "topic create t -p 1 -c remote.storage.enable=true -c milena.relay.enable=true");
    store.await_backup(false);
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let client = Client::builder().bootstrap_servers(&old.addr().to_string()).build().unwrap();
        let producer = client.producer().transactional_id("open").build().unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(&Record::to("t").value(&format!("{:600}", 'a'))).await.unwrap();
        producer.flush().await;
        wait_until("the upload", || !objects_with(&store, 'a').is_empty());
        drop(old);
    });

    let new = store.options().start().unwrap();
    let plan = run_json(&new, &store.restore("--force"));
    assert_has(&plan["warnings"], &["partition 0 aborts 1 transaction", "producer 0 from offset 0"]);
    assert!(store.files(".log").is_empty());
    assert_eq!(run_json(&new, &store.restore("--force --execute"))["warnings"], plan["warnings"]);
}

#[test]
fn a_deletion_before_the_upload_costs_no_later_record() {
    let store = Store::new();
    let mut old = store.options().start().unwrap();
    run(&old, "topic create t -p 1 -c remote.storage.enable=true -c milena.relay.enable=true");
    store.await_backup(false);
    produce(&old, "t", "a\n");
    produce(&old, "t", "b\nc\n");
    run(&old, "topic delete-records t:0:2");
    produce(&old, "t", "d\n");
    store.await_backup(false);
    old.stop().unwrap();

    let new = store.options().start().unwrap();
    run(&new, &store.restore("--force --execute"));
    assert_eq!(read(&new, "t --from beginning -e"), "cd");
}

#[test]
fn a_tail_ends_before_an_object_that_is_missing_or_damaged() {
    let store = Store::new();
    lose(&store, &["a", "b", "c"]);
    let new = store.options().start().unwrap();
    let [path] = &objects_with(&store, 'b')[..] else { panic!("a record is in one object") };
    let intact = fs::read(path).unwrap();
    let change = |at: usize| fs::write(path, [&intact[..at], &[intact[at] ^ 2], &intact[at + 1..]].concat()).unwrap();
    fs::remove_file(path).unwrap();
    assert_output(&new, &store.restore("--force"), 0, "had reached offset 9, but the relay's objects have a gap at 3");
    change(7);
    assert_output(&new, &store.restore("--force --execute"), 1, "needs a later release");
    change(20);
    assert_output(&new, &store.restore("--force"), 0, "has a damaged index");
    change(intact.len() - 1);
    assert_output(&new, &store.restore("--force --execute"), 0, "partition 0 lacks the offsets from 3 on");
    write(&new, "t", "d");
    assert_eq!(read(&new, "t --from beginning -e"), "aAd");
}

#[test]
fn a_restore_warns_of_partitions_after_the_backup_and_of_the_producer_ids_in_a_tail() {
    let store = Store::new();
    let mut old = store.options().start().unwrap();
    run(&old, "topic create t -p 1 -c remote.storage.enable=true -c milena.relay.enable=true");
    store.await_backup(false);
    write(&old, "t", "a");
    old.stop().unwrap();
    let backups =
        Vec::from_iter(store.files("+milena/backups/").into_iter().map(|path| (fs::read(&path).unwrap(), path)));
    old.start().unwrap();
    run(&old, "topic alter t -p 2");
    produce(&old, "t -p 1", "b\n");
    old.stop().unwrap();
    store.files("+milena/backups/").iter().for_each(|path| fs::remove_file(path).unwrap());
    backups.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());

    let new = store.options().start().unwrap();
    topic(&new, "own", 1, "takes producer id 0\n");
    store.await_backup(false);
    assert_output(&new, &store.restore("--force"), 0, "partition 0 is the last that is restored");
    assert_output(&new, &store.restore("--force --execute"), 0, "may have the ids of old ones");
}
