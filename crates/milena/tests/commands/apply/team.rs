//! Several files, spared names, users, replication factors and the limits.

use std::fs;
use std::os::unix::fs::symlink;

use tempfile::TempDir;

use super::*;
use crate::nodes::{Process, at, port_range, wait_until_healthy};

fn folder(files: &[(&str, &str)]) -> TempDir {
    let dir = TempDir::new().unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    dir
}

#[track_caller]
fn apply_in(server: &Server, dir: &TempDir, arguments: &str, code: i32) -> String {
    let mut command = command(server, &format!("apply {arguments}"));
    let (out, err) = outputs(command.current_dir(dir).env("MILENA_TEST_SECRET", "hunter2\n"), code);
    out + &err
}

#[test]
fn the_files_of_a_folder_are_one_state_and_spare_topics_together() {
    let server = server();
    run(&server, "topic create old tmp-1 flag app-store-changelog");
    let dir = folder(&[
        ("all/a.yaml", "topics: {a: {}}\nschemas: {s: {versions: [{file: b/schema.json}]}}"),
        ("all/b/B.JSON", "\u{feff}{\"topics\": {\"b\": {}},\r\n\"spare\": {\"topics\": [\"tmp-*\"]}}"),
        ("all/b/schema.json", r#"{"type": "object"}"#),
        ("all/.github/ci.yml", "on: push"),
        ("all/notes/README.md", "text"),
        ("twin.yml", "\ntopics: {a: {}}"),
        ("empty.yml", ""),
    ]);
    symlink("..", dir.path().join("all/b/loop")).unwrap();
    let prune =
        |arguments: &str, code| apply_in(&server, &dir, &format!("--only topics --prune --execute {arguments}"), code);
    assert_contains(&prune("all twin.yml", 1), "twin.yml, line 2: a: duplicate key, also on line 1 of all/a.yaml");
    assert_contains(&prune("all empty.yml -o json", 1), r#""file": "empty.yml""#);
    assert_contains(&prune("all all/notes", 1), "has no .yaml");
    assert_contains(&prune("all --spare flag,old", 2), "no topic can match");
    prune("all missing", 4);
    assert_contains(&apply_in(&server, &dir, "all --prune topics", 2), "--prune=topics");
    assert_contains(&prune("all ./all/a.yaml --spare .*l?g", 0), "- topic old\n2 to create, 0 to update, 1 to delete");
    assert_contains(&prune("all --no-default-spares", 0), "- topic app-store-changelog\n- topic flag\n0 to");
}

#[test]
fn prune_names_the_files_that_it_skips() {
    let server = server();
    let dir = folder(&[
        ("all/a.yaml", "topics: {a: {}}\nschemas: {s: {versions: [{file: s.avsc}]}}"),
        ("all/s.avsc", r#""string""#),
        ("all/.b.yaml", "topics: {b: {}}"),
        ("all/team/c.yaml.txt", "topics: {c: {}}"),
        ("all/named", "topics: {d: {}}"),
        ("all/.git/HEAD", ""),
    ]);
    let apply = |flags: &str| apply_in(&server, &dir, &format!("all all/named --only topics {flags}"), 0);

    assert_contains(&apply("--prune"), "declare: all/.b.yaml, all/team/c.yaml.txt\n");
    assert_contains(&apply("--prune -o json"), "c.yaml.txt\"");
    assert!(!apply("").contains("skipped"));
}

#[test]
fn input_beyond_a_limit_is_rejected_without_a_cluster() {
    let server = at("127.0.0.1:0");
    let operations = "read,".repeat(5000);
    let acls = format!("acls: [{{principal: 'User:a', group: {}, operations: [{operations}]}}]", "g".repeat(30_000));
    let dir = folder(&[("small", "["), ("acls", &acls)]);
    fs::File::create(dir.path().join("large")).unwrap().set_len(128 << 20).unwrap();
    assert_contains(&apply_in(&server, &dir, "small large", 1), "(128 MiB) together");
    assert_contains(&apply_in(&server, &dir, "acls", 1), "more than 128 MiB");
}

#[test]
fn users_get_their_passwords_from_variables_and_files() {
    let module = "org.apache.kafka.common.security.scram.ScramLoginModule required";
    let options = with_authorizer()
        .listener("USERS")
        .set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT")
        .set("sasl.enabled.mechanisms", "SCRAM-SHA-512")
        .set("listener.name.users.scram-sha-512.sasl.jaas.config", &format!("{module};"));
    let server = options.start().unwrap();
    let secured = at(&server.listener("USERS").unwrap().to_string());
    let users = "users:
  a: {password: {env: MILENA_TEST_SECRET}}
  b: {password: {file: b}, mechanisms: scram-sha-512, iterations: 5000}
  c: {password: {file: b}}";
    let dir = folder(&[("team/users.yaml", users), ("team/b", "\u{feff}hunter3\r\n")]);
    let login = |user: &str, password: &str| {
        let path = dir.path().join("login");
        let jaas = format!("sasl.jaas.config={module} username=\"{user}\" password=\"{password}\";");
        fs::write(&path, format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n{jaas}")).unwrap();
        format!("--command-config {}", path.display())
    };
    let printed = apply_in(&server, &dir, "team -o json", 0) + &apply_in(&server, &dir, "team --execute", 0);
    assert!(printed.contains("+ user b\n    + SCRAM-SHA-512: 5000") && !printed.contains("hunter"), "{printed}");
    fs::write(dir.path().join("team/b"), "hunter4").unwrap();
    assert_contains(&apply_in(&server, &dir, "team --execute", 0), "cannot be compared");
    run(&secured, &format!("user list {}", login("b", "hunter3")));
    apply_in(&server, &dir, "team --execute --rewrite-secrets", 0);
    await_output(&secured, &format!("user list {}", login("b", "hunter4")), 0, "5000");
    fs::write(dir.path().join("team/b"), "hunter5").unwrap();
    // The variable with the password of `a` is not set.
    let team = dir.path().join("team").display().to_string();
    assert_output(&server, &format!("apply {team} --execute --rewrite-password b"), 0, "1 change made");
    await_output(&secured, &format!("user list {}", login("b", "hunter5")), 0, "5000");
    run(&secured, &format!("user list {}", login("c", "hunter4")));
    for users in ["users: {c: {}}", "users: {}", "topics: {}"] {
        assert_contains(&apply(&server, users, "--rewrite-password c", 1), "no password for user c");
    }
    apply(&server, run(&server, "export --only users"), "--check --prune", 0);

    assert_rejected(&server, "users: {a: {}, new: {}} # needs `password`");
    assert_rejected(&server, "users: {new: {password: {env: MILENA_TEST_SECRET}}} # not set");
    assert_rejected(&server, "users: {new: {password: {file: missing}}} # missing");
    apply(&server, users, "--check", 0);
    apply(&server, users, "--execute --rewrite-secrets", 1);
    let invalid = "users:
  a: {password: hunter2} # {env: NAME}
  d: {iterations: 1} # 4096
  e: {mechanisms: [PLAIN]} # SCRAM-SHA-256";
    assert_rejected(&server, invalid);
    assert_contains(&apply(&server, "users: {}", "--check --prune", 0), "only --prune=users");
    apply(&secured, "users: {}\nspare: {users: b}", &format!("--execute --prune=users {}", login("a", "hunter2")), 0);
    let left = run_json(&server, "export --only users");
    assert_eq!(Vec::from_iter(left["users"].as_object().unwrap().keys()), ["a", "b"]);
}

#[test]
fn a_replication_factor_changes_under_a_throttle_and_continues_after_an_interruption() {
    let dir = TempDir::new().unwrap();
    let address = format!("127.0.0.1:{}", port_range(6));
    let _cluster = Process::spawn(dir.path(), &format!("--nodes 3 --listen {address}")).ready();
    let server = at(&address);
    wait_until_healthy(&server, 3);
    let file =
        |factor, partitions| format!("topics: {{t: {{replication_factor: {factor}, partitions: {partitions}}}}}");
    apply(&server, file(1, 1), "--execute", 0);
    let records = format!("{}\n", "x".repeat(100_000)).repeat(200);
    produce(&server, "t -X compression.type=none", &records);
    assert_contains(&apply(&server, file(2, 1), "--check", 5), "1 replica to copy");

    // At this rate, the copy takes minutes.
    assert_contains(&apply(&server, file(2, 1), "--execute --throttle 1", 1), "`min.insync.replicas: 1`");
    let slow = save("topics: {t: {replication_factor: 2, configs: {min.insync.replicas: 1}}}");
    let child = command(&server, "apply --execute --throttle 1").arg(slow.path()).spawn().unwrap();
    await_output(&server, &format!("apply {}", slow.path().display()), 0, "still copying");
    terminate(child);
    produce(&server, "t -X acks=all", "during the copy\n");
    assert_output(&server, "config describe topic t", 0, "follower.replication.throttled.replicas");
    for factor in [2, 1] {
        apply(&server, format!("topics: {{beside: {{replication_factor: {factor}}}}}"), "--execute", 0);
    }
    let brokers = String::from_iter((1..=3).map(|id| run(&server, &format!("config describe broker {id}"))));
    assert_contains(&brokers, "throttled.rate");
    apply(&server, file(2, 1), "--execute", 0);

    run(&server, "topic create other -c leader.replication.throttled.replicas=0:1");
    run(&server, "config set broker 1 leader.replication.throttled.rate=7654321");
    await_output(&server, "config describe broker 1", 0, "7654321");
    for factor in [3, 1] {
        assert_eq!(apply(&server, file(factor, 2), "--execute", 0).contains("loses replicas"), factor == 1);
        await_output(&server, "export", 0, &format!("  t:\n    partitions: 2\n    replication_factor: {factor}\n"));
        for resource in ["topic t", "broker 2", "broker 3"] {
            wait_until("no throttle", || !run(&server, &format!("config describe {resource}")).contains("throttled"));
        }
        await_output(&server, "config describe broker 1", 0, "7654321");
    }
    assert_output(&server, "config describe topic other", 0, "0:1");
    assert!(run(&server, "consume t --from beginning --count 200") == records);
}
