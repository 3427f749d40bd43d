//! Failed logins in the node's log and in `milena client list`.

use super::revocation::{ALICE, Attempt};
use super::*;
use crate::nodes::run_json;

/// A name that would forge a line of the log and change a terminal's colour.
const ODD_NAME: &str = "odd\nINFO forged \u{1b}[31m";

#[test]
fn a_failed_login_names_only_a_user_that_exists_and_unknown_names_fill_nothing() {
    let files = Files::new();
    let server = files.format_single("SASL_PLAINTEXT", &format!("{SASL}\nconnection.failed.authentication.delay.ms=0"));
    files.write("jaas", JAAS);
    let node = files.spawn(1).ready();
    let alice = files.client("alice", ALICE);

    let mut client = Attempt::begin(&server, "PLAIN", "username=alice password=p-secret").finish().unwrap();
    let user = json!({"name": ODD_NAME, "mechanism": 2, "iterations": 4096, "salt": "AA==", "saltedPassword": "AA=="});
    client.call("AlterUserScramCredentials", 0, &json!({"upsertions": [user]})).unwrap();

    let fail = |mechanism, name: &str| {
        let options = format!("username=\"{}\" password=wrong", name.replace('\n', "\\n"));
        assert!(Attempt::begin(&server, mechanism, &options).finish().is_none());
    };
    for number in 0..100 {
        fail(["PLAIN", "SCRAM-SHA-512"][number % 2], &format!("typed-secret-{number}"));
    }
    // The user has no credential for the second mechanism.
    fail("SCRAM-SHA-512", "admin");
    fail("SCRAM-SHA-256", "admin");
    fail("PLAIN", "bob");
    fail("SCRAM-SHA-512", ODD_NAME);

    let listed = run_json(&server, &format!("client list --failing {alice}"));
    let rows = listed["clients"].as_array().unwrap();
    let summary = Value::from_iter(rows.iter().map(|row| json!([row["user"], row["errors"]])));
    assert_eq!(summary, json!([[null, 100], ["admin", 2], ["bob", 1], [ODD_NAME, 1]]));
    assert!(rows.iter().all(|row| row["does"] == "logs in" && row["last_error"] == "SASL_AUTHENTICATION_FAILED"));

    wait_until("the last line", || node.log().contains("user=\"odd"));
    let log = node.log();
    assert!(log.contains("user=\"admin\"") && log.contains("user=\"bob\""));
    assert!(log.matches("Authentication failed").count() < 50);
    for text in [log, run(&server, &format!("client list --failing {alice}"))] {
        assert!(text.contains("odd") && !text.contains("\nINFO forged") && !text.contains('\u{1b}'), "{text}");
        assert!(!text.contains("typed-secret"), "{text}");
    }
}
