//! The recorded cases that need a Java client. `compat/java/Cases.java` implements them by case id.

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::differential::cases::{self, Case};
use milena_testkit::server::{Options, Server};
use serde_json::Value;

use super::Client;

/// The case that needs a cluster before transaction version 2, because clients adapt to that version.
const OLD_TRANSACTIONS: &str = "txn.old.java";

pub(super) fn check(client: &Client, server: &Server, options: &Options) -> Result<()> {
    let all: Vec<_> = cases::all()?.into_iter().filter(Case::uses_java_client).collect();
    let (older, others): (Vec<_>, Vec<_>) = all.iter().partition(|case| case.id == OLD_TRANSACTIONS);
    ensure!(!older.is_empty() && !others.is_empty(), "no recorded case of the Java client is selected");
    run_cases(client, server, &others)?;
    run_cases(client, &options.clone().feature("transaction.version=1").start()?, &older)?;
    println!("java: {} recorded cases", all.len());
    Ok(())
}

/// Runs the given cases against one server.
fn run_cases(client: &Client, server: &Server, cases: &[&Case]) -> Result<()> {
    let output = client
        .other_program("Cases", server)
        .args(cases.iter().map(|case| &case.id))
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
