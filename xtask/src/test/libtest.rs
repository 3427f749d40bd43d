//! Runs Rust's test binaries, and reads their output.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::Outcome;

/// Runs test commands with these name filters appended, and counts their passed and failed tests. A filter that selects
/// no test in any of them is a failure.
pub(super) fn count_tests(commands: impl IntoIterator<Item = Command>, filters: &[&str]) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    let mut unused = filters.to_vec();
    for mut command in commands {
        let output = command.args(filters).output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        outcome.passed += text.lines().filter_map(passed).sum::<usize>();
        unused.retain(|filter| !text.lines().any(|line| line.contains(filter) && !line.contains("... ignored")));
        if !output.status.success() {
            let mut failures = failures(&text);
            let end = format!("{}\n{}", output.status, tail(&String::from_utf8_lossy(&output.stderr), 30));
            // A binary that has crashed reports no test.
            let last = failures.pop().unwrap_or_else(|| tail(&text, 10));
            outcome.failures.extend(failures.into_iter().chain([format!("{last}\n{end}")]));
        }
    }
    outcome.failures.extend(unused.iter().map(|filter| format!("no test matches {filter}")));
    Ok(outcome)
}

/// Runs a test command with its output shown. Fails unless it has run a test.
pub(super) fn show(command: &mut Command) -> Result<()> {
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let mut counts = Vec::new();
    for line in BufReader::new(child.stdout.take().context("its output is piped")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        println!("{line}");
        counts.extend(passed(&line));
    }
    ensure!(child.wait()?.success(), "cargo test failed");
    // With `--list` there is no count.
    ensure!(counts.iter().max() != Some(&0), "no test matches; one that needs a server runs with `-- --ignored`");
    Ok(())
}

/// The number of passed tests, if this is a binary's closing line.
fn passed(line: &str) -> Option<usize> {
    line.strip_prefix("test result: ")?.split(' ').nth(1)?.parse().ok()
}

/// The name, the first panic and the last output of each failed test.
fn failures(text: &str) -> Vec<String> {
    let reports =
        text.split("\n---- ").filter_map(|part| part.split("\nfailures:").next()?.split_once(" stdout ----\n"));
    let describe = |(name, output): (&str, &str)| {
        let last = tail(output.trim(), 30);
        let earlier = output.trim().strip_suffix(&last).unwrap_or_default();
        let panic = earlier.lines().skip_while(|line| !line.contains(" panicked at ")).take(10);
        Vec::from_iter([name].into_iter().chain(panic).chain([last.as_str()])).join("\n")
    };
    reports.map(describe).collect()
}

pub(super) fn tail(text: &str, lines: usize) -> String {
    let all: Vec<_> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(output: &str, code: u8, filters: &[&str]) -> (usize, Vec<String>) {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("echo '{output}'; exit {code}")]);
        let outcome = count_tests([command], filters).unwrap();
        (outcome.passed, outcome.failures)
    }

    #[test]
    fn a_filter_must_select_a_test_that_runs() {
        let output = "test one ... ok\ntest two ... ignored\ntest result: ok. 1 passed; 0 failed";
        assert_eq!(run(output, 0, &["one", "two"]), (1, vec!["no test matches two".to_owned()]));
    }

    #[test]
    fn a_failed_test_and_a_crash_are_one_failure_each() {
        let output =
            "failures:\n\n---- one stdout ----\nwhy\n\nfailures:\n    one\ntest result: FAILED. 2 passed; 1 failed";
        assert_eq!(run(output, 101, &[]), (2, vec!["one\nwhy\nexit status: 101\n".to_owned()]));
        assert_eq!(run("running 3 tests", 134, &[]), (0, vec!["running 3 tests\nexit status: 134\n".to_owned()]));
    }
}
