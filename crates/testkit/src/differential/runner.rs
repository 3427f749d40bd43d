//! Runs the cases against one server and checks their outcomes.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::context::{Context, ServerInfo};
use super::differences::{self, Difference};
use super::{areas, cases, steps};
use crate::server::Server;

/// How a case ended.
#[derive(Debug, Clone, PartialEq)]
pub enum Status {
    /// The outcome is the recorded one.
    Agrees,
    /// The outcome differs from the recorded one.
    Differs(Value),
    /// The outcome matches a known difference, which has this reason.
    Known(&'static str),
    /// The outcome is the recorded one although a difference is listed.
    Stale(&'static str),
    /// The case did not complete, or its outcome is not the one listed for its known difference.
    Failed(String),
    /// The case uses the Java client, so `cargo xtask compat` runs it.
    InCompat,
}

/// A case and how it ended.
#[derive(Debug, Clone, PartialEq)]
pub struct CaseResult {
    /// The case.
    pub case: cases::Case,
    /// How it ended.
    pub status: Status,
    /// How long it took, in ms.
    pub millis: u128,
}

impl CaseResult {
    /// Compares Milena's outcome of a case with the recorded one and the known differences.
    #[must_use]
    pub fn new(case: cases::Case, outcome: Result<Value>, started: Instant) -> Self {
        let status = classify(outcome.map(Some), &case.outcome, differences::of(&case.id));
        Self { case, status, millis: started.elapsed().as_millis() }
    }

    /// Whether this verdict fails the run.
    #[must_use]
    pub fn is_bad(&self) -> bool {
        matches!(self.status, Status::Differs(_) | Status::Failed(_) | Status::Stale(_))
    }
}

impl fmt::Display for CaseResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cases::Case { id, text, outcome, .. } = &self.case;
        match &self.status {
            Status::Agrees => write!(f, "agrees {id} ({} ms)", self.millis),
            Status::Differs(value) => write!(f, "DIFFERS {id}: {text}\n  expected {outcome}\n  got      {value}"),
            Status::Known(reason) => write!(f, "known {id}: {reason}"),
            Status::Stale(reason) => write!(f, "AGREES {id}, though it is listed as different: {reason}"),
            Status::Failed(error) => write!(f, "FAILED {id}: {text}\n  recorded {outcome}\n  {error}"),
            Status::InCompat => write!(f, "runs in the test compat/clients: {id}"),
        }
    }
}

/// Runs the `cases` whose ids start with one of `only` (all if it is empty) and reports each as it ends.
///
/// # Errors
/// When the server is unreachable, or when there is no case at all or none for one of the prefixes.
pub fn run(
    server: &Server,
    cases: Vec<cases::Case>,
    only: &[String],
    mut report: impl FnMut(&CaseResult),
) -> Result<Vec<CaseResult>> {
    ensure_selected(only, cases.iter().map(|case| &case.id))?;
    let info = ServerInfo::query(server)?;
    let is_oracle = server.kind().name() == "kafka";
    let mut all = Vec::new();
    for (number, case) in cases.into_iter().enumerate() {
        if !only.is_empty() && !only.iter().any(|o| case.id.starts_with(o.as_str())) {
            continue;
        }
        let started = Instant::now();
        let status = if case.uses_java_client() {
            Status::InCompat
        } else if is_oracle {
            run_on_kafka(server, &info, number, &case)
        } else {
            let outcome = outcome(server, &info, number, &case);
            classify(outcome, &case.outcome, differences::of(&case.id))
        };
        let result = CaseResult { case, status, millis: started.elapsed().as_millis() };
        report(&result);
        all.push(result);
    }
    Ok(all)
}

/// Checks that there are ids, and that each prefix selects one.
///
/// # Errors
/// When that is not so.
pub fn ensure_selected<'a>(prefixes: &[String], ids: impl Iterator<Item = &'a String> + Clone) -> Result<()> {
    for prefix in prefixes {
        ensure!(ids.clone().any(|id| id.starts_with(prefix)), "no id starts with {prefix}");
    }
    ensure!(ids.count() > 0, "no case is selected");
    Ok(())
}

/// Records the outcomes of new cases from a server. Unimplemented and failed cases are reported as errors.
///
/// # Errors
/// When the server is unreachable.
pub fn record(
    server: &Server,
    new_cases: Vec<cases::Case>,
    mut report: impl FnMut(Result<cases::Case, String>),
) -> Result<()> {
    let info = ServerInfo::query(server)?;
    for (number, case) in new_cases.into_iter().enumerate() {
        report(match outcome(server, &info, number, &case) {
            Ok(Some(outcome)) => Ok(cases::Case { outcome, ..case }),
            Ok(None) => Err(format!("case {} is not implemented", case.id)),
            Err(error) => Err(format!("{}: {error:#}", case.id)),
        });
    }
    Ok(())
}

/// Runs a case and returns its outcome.
fn outcome(server: &Server, info: &ServerInfo, number: usize, case: &cases::Case) -> Result<Option<Value>> {
    let cx = &mut Context::new(server, info, number, &case.outcome);
    if case.data["steps"].is_array() { steps::run(cx, &case.data).map(Some) } else { areas::run(cx, &case.id) }
}

/// Checks that Apache Kafka gives the recorded outcome. Lists are sorted first, because it returns them in hash order.
fn run_on_kafka(server: &Server, info: &ServerInfo, number: usize, case: &cases::Case) -> Status {
    let outcome = outcome(server, info, number, case);
    classify(outcome.map(|value| value.map(sort_lists)), &sort_lists(case.outcome.clone()), None)
}

fn classify(outcome: Result<Option<Value>>, expected: &Value, known: Option<Difference>) -> Status {
    let value = match outcome {
        Ok(Some(value)) => value,
        Ok(None) => return Status::Failed("the case is not implemented".to_owned()),
        Err(error) => return Status::Failed(format!("{error:#}")),
    };
    match known {
        None if value == *expected => Status::Agrees,
        None => Status::Differs(value),
        Some(known) if value == *expected => Status::Stale(known.reason),
        Some(known) if known.allows(&value) => Status::Known(known.reason),
        Some(known) => Status::Failed(format!("listed   {}\n  got      {value}", known.expected_text)),
    }
}

/// Sorts lists of topics and partitions.
fn sort_lists(value: Value) -> Value {
    match value {
        Value::Array(all) => {
            let mut all: Vec<_> = all.into_iter().map(sort_lists).collect();
            if all.iter().all(|one| ["name", "partitionIndex"].iter().any(|key| one.get(key).is_some())) {
                all.sort_by_key(ToString::to_string);
            }
            all.into()
        }
        Value::Object(object) => object.into_iter().map(|(key, value)| (key, sort_lists(value))).collect(),
        other => other,
    }
}

/// A one-line count of cases by verdict.
#[must_use]
pub fn summary(all: &[CaseResult]) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for result in all {
        let name = match &result.status {
            Status::Agrees => "agree",
            Status::Differs(_) => "differ",
            Status::Known(_) => "known to differ",
            Status::Stale(_) => "agree but are listed as different",
            Status::Failed(_) => "failed",
            Status::InCompat => "run in the test compat/clients",
        };
        *counts.entry(name).or_default() += 1;
    }
    let parts: Vec<_> = counts.iter().map(|(name, count)| format!("{count} {name}")).collect();
    format!("{} cases: {}", all.len(), parts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selection_without_cases_is_an_error() {
        let ids = ["prod.ok".to_owned()];
        assert!(ensure_selected(&["prod.".to_owned()], ids.iter()).is_ok());
        assert!(ensure_selected(&["prod.".to_owned(), "fetch.".to_owned()], ids.iter()).is_err());
        assert!(ensure_selected(&[], [].iter()).is_err());
    }

    #[test]
    fn a_known_difference_passes_only_with_its_listed_outcome() {
        let id = "comp.gzip.cut6";
        let status = |outcome| classify(outcome, &Value::Null, differences::of(id));
        assert!(matches!(status(Ok(Some("INVALID_RECORD(87)".into()))), Status::Known(_)));
        for outcome in [Ok(Some("NONE(0)".into())), Ok(None), Err(anyhow::anyhow!("closed"))] {
            assert!(matches!(status(outcome), Status::Failed(_)));
        }
    }
}
