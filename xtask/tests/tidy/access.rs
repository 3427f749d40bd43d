//! The ways around the proofs of `milena-acl` are confined to a few files, so that a review can cover them.

use crate::sources;

const HANDLER_CRATES: [&str; 9] = [
    "api/src/",
    "broker/src/",
    "controller/src/",
    "coordinator/src/",
    "node/src/",
    "peers/src/",
    "registry/src/",
    "remote/src/",
    "telemetry/src/",
];

/// Each expression, and the path prefixes under `crates/` that may use it outside tests.
const EXEMPTIONS: &[(&str, &[&str])] = &[
    ("::UNRESTRICTED", &["api/src/session.rs", "controller/src/request.rs"]),
    ("Sender::NODE", &["node/src/controller.rs"]),
    ("Authorizer::new", &["api/src/policies.rs"]),
    // A session without an authorizer has all rights.
    ("Session::new(", &["api/src/policies.rs", "node/src/controller_apis.rs"]),
    ("Session::default(", &["node/src/controller_apis.rs"]),
    ("FromServices<Services>", &["broker/src/handlers/services.rs"]),
    (
        "Guarded for",
        &[
            "api/",
            "broker/src/auto_topics.rs",
            "broker/src/forwarder.rs",
            "broker/src/guarded/",
            "broker/src/handlers/services.rs",
            "broker/src/isr_changes.rs",
            "broker/src/share/sessions.rs",
            "node/src/controller_apis/guarded.rs",
        ],
    ),
];

#[test]
fn only_the_listed_files_can_bypass_the_authorizer() {
    let mut wrong = Vec::new();
    for (path, text) in sources() {
        let is_test = path.contains("/tests/") || path.ends_with("tests.rs") || path.ends_with("testing.rs");
        let Some(path) = path.strip_prefix("crates/").filter(|_| !is_test) else { continue };
        if !HANDLER_CRATES.iter().any(|prefix| path.starts_with(prefix)) {
            continue;
        }
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for item in code.split("\n\n").filter(|item| !item.trim_start().starts_with("#[cfg(test)]")) {
            for (expression, allowed) in EXEMPTIONS {
                if item.contains(expression) && !allowed.iter().any(|prefix| path.starts_with(prefix)) {
                    wrong.push(format!("{path} must not use `{expression}`"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
