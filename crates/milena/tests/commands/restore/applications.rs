//! Stateful applications, and `--replay`.

use super::*;

/// `app` and `app-2` have state, and `plain` has none. All have read `t` up to offset 2.
fn lose_cluster(store: &Store) {
    let old = store.options().start().unwrap();
    tiered_topic(&old, "t", "abcd");
    tiered_topic(&old, "app-words-repartition", "ab");
    topic(&old, "table", 1, "row\n");
    for name in ["app-store-changelog", "app-2-store-changelog", "unknown-store-changelog"] {
        run(&old, &format!("topic create {name} -p 1 -c cleanup.policy=compact"));
    }
    for group in ["app", "app-2", "plain"] {
        run(&old, &format!("group reset {group} --topic t --to 2 --execute"));
    }
    run(&old, "group reset app --topic table --to 1 --execute");
    run(&old, "topic delete-records t:0:1");
    store.await_backup(false);
}

fn offsets(server: &Server, group: &str) -> Vec<String> {
    let described = run_json(server, &format!("group describe {group}"));
    let offsets = described[0]["offsets"].as_array().unwrap().iter();
    offsets.map(|it| format!("{}:{}", it["topic"].as_str().unwrap(), it["committed"])).collect()
}

#[test]
fn each_application_without_its_state_needs_a_decision_and_a_later_run_can_replay_it() {
    let store = Store::new();
    lose_cluster(&store);

    let new = store.options().start().unwrap();
    let (code, text) = outcome(&new, &store.restore("--force --execute"));
    let expected = [
        "application app lacks its state in app-store-changelog, app-words-repartition,",
        "application app-2 lacks its state in app-2-store-changelog,",
        "directories: unknown-store-changelog",
    ];
    assert_has(&text, &expected);
    assert!(code == 1 && !text.contains("application plain"), "{text}");
    assert_eq!(run_json(&new, "topic list"), json!([]));

    run(&new, &store.restore("--force --resume app --resume app-2 --execute"));
    assert_eq!(offsets(&new, "app-2"), ["t:2"]);

    // It has run without its state.
    produce(&new, "app-2-store-changelog -k :", "key:wrong\n");
    let replay = store.restore("--replay app-2 --execute");
    assert_output(&new, &replay, 1, "run again with it: app-2-store-changelog");
    run(&new, "topic delete app-2-store-changelog");
    run(&new, &replay);
    assert_eq!(offsets(&new, "app-2"), ["t:1"]);
}

#[test]
fn a_replay_commits_the_start_of_the_inputs_once_and_names_the_input_that_is_gone() {
    let store = Store::new();
    lose_cluster(&store);

    let new = store.options().start().unwrap();
    assert_output(&new, &store.restore("--force --replay absent --execute"), 4, "no offsets of group absent");
    let replay = store.restore("--force --replay app --resume app-2 --execute");
    let output = run(&new, &replay);
    assert_has(&output, &["writes its output again", "t-0 before offset 1", "all of table"]);
    assert_eq!(offsets(&new, "app"), ["app-words-repartition:1", "t:1", "table:0"]);
    assert_eq!(offsets(&new, "plain"), ["t:2"]);

    run(&new, "group reset app --topic t --to 3 --execute");
    assert_output(&new, &replay, 0, "its offsets stay");
    assert_eq!(offsets(&new, "app")[1], "t:3");
}

#[test]
fn each_run_of_an_unfinished_restore_needs_a_decision_on_the_applications_that_are_not_replayed() {
    let store = Store::new();
    lose_cluster(&store);

    let new = store.options().start().unwrap();
    run(&new, "topic create app-store-changelog -p 1");
    assert_output(&new, &store.restore("--force --resume app --resume app-2 --execute"), 1, "app-store-changelog");
    assert_output(&new, &store.restore("--force --execute"), 1, "application app lacks");
    assert_output(&new, &store.restore("--force --replay app --resume app-2 --execute"), 1, "app-store-changelog");

    run(&new, "topic delete app-store-changelog");
    let (_, output) = outcome(&new, &store.restore("--force --execute"));
    assert!(output.contains("application app-2 lacks") && !output.contains("application app lacks"), "{output}");
}
