//! The recorded cases that need a Java client. `compat/java/Cases.java` implements them by case id.

use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::differential::cases::{self, Case};
use milena_testkit::server::{Options, Server};
use serde_json::{Value, json};

use super::Client;

/// Cases that are skipped unless the server supports this API key.
const NEEDS: [(&str, i64); 1] = [("client.share.consume", 78)];
/// The only transaction cases that use the Java client instead of raw requests. One runs on a default cluster and one
/// on a cluster before transaction version 2, because clients adapt to that version.
const TRANSACTIONS: [&str; 2] = ["txn.new.java", "txn.old.java"];

/// Runs all cases and returns their number.
pub(super) fn check(client: &Client, server: &Server, options: &Options) -> Result<usize> {
    let response = server.client()?.call("ApiVersions", 0, &json!({}))?;
    let keys = response["apiKeys"].as_array().context("no APIs")?;
    let is_served = |api: i64| keys.iter().any(|key| key["apiKey"] == api);
    let is_tried = |id: &str| {
        let needs = NEEDS.iter().find(|(case, _)| *case == id);
        let takes_java = id.starts_with("client.") || id == "idem.java-enable-false" || TRANSACTIONS.contains(&id);
        takes_java && needs.is_none_or(|(_, api)| is_served(*api))
    };
    let all: Vec<_> = cases::all()?.into_iter().filter(|case| is_tried(&case.id)).collect();
    let (older, others): (Vec<_>, Vec<_>) = all.iter().partition(|case| case.id == TRANSACTIONS[1]);
    ensure!(!older.is_empty() && !others.is_empty(), "no recorded case of the Java client is selected");
    run_cases(client, server, &others)?;
    run_cases(client, &options.clone().feature("transaction.version=1").start()?, &older)?;
    println!("java: {} recorded cases", all.len());
    Ok(all.len())
}

/// Runs the given cases against one server.
fn run_cases(client: &Client, server: &Server, cases: &[&Case]) -> Result<()> {
    let output = Command::new(&client.command[0])
        .args(client.command[1..].iter().map(|argument| argument.replace("Compat.java", "Cases.java")))
        .arg(server.addr().to_string())
        .args(cases.iter().map(|case| &case.id))
        .current_dir(&client.dir)
        .output()
        .with_context(|| client.command[0].clone())?;
    let (printed, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "Cases.java: {}\n{errors}", output.status);
    let mut wrong = Vec::new();
    for case in cases {
        let line = printed.lines().find_map(|line| line.strip_prefix(&case.id)?.strip_prefix('\t'));
        let outcome: Value = serde_json::from_str(line.unwrap_or("\"no output\""))?;
        if outcome != case.outcome {
            wrong.push(format!("{}: {}\n  expected {}\n  got      {outcome}", case.id, case.text, case.outcome));
        }
    }
    if !wrong.is_empty() {
        bail!("{}\n{errors}", wrong.join("\n"));
    }
    Ok(())
}
