//! Runs the cases against one server and checks their outcomes.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use anyhow::Result;
use serde_json::Value;

use super::context::{Context, Facts, NotServed};
use super::differences::{self, Difference};
use super::{areas, cases, steps};
use crate::server::Server;

/// How a case ended.
#[derive(Debug, Clone, PartialEq)]
pub enum Verdict {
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
    /// The case is listed as not run, for this reason.
    NotRun(&'static str),
}

/// A case and how it ended.
#[derive(Debug, Clone, PartialEq)]
pub struct Judged {
    /// The case.
    pub case: cases::Case,
    /// How it ended.
    pub verdict: Verdict,
    /// How long it took, in ms.
    pub millis: u128,
}

impl Judged {
    /// Whether this verdict fails the run.
    #[must_use]
    pub fn is_bad(&self) -> bool {
        matches!(self.verdict, Verdict::Differs(_) | Verdict::Failed(_) | Verdict::Stale(_))
    }
}

impl fmt::Display for Judged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cases::Case { id, text, outcome, .. } = &self.case;
        match &self.verdict {
            Verdict::Agrees => write!(f, "agrees {id} ({} ms)", self.millis),
            Verdict::Differs(value) => write!(f, "DIFFERS {id}: {text}\n  expected {outcome}\n  got      {value}"),
            Verdict::Known(reason) => write!(f, "known {id}: {reason}"),
            Verdict::Stale(reason) => write!(f, "AGREES {id}, though it is listed as different: {reason}"),
            Verdict::Failed(error) => write!(f, "FAILED {id}: {text}\n  recorded {outcome}\n  {error}"),
            Verdict::NotRun(reason) => write!(f, "not run {id}: {reason}"),
        }
    }
}

/// Runs the `cases` whose ids start with one of `only` (all if it is empty) and reports each as it ends.
///
/// # Errors
/// When the server is unreachable.
pub fn run(
    server: &Server,
    cases: Vec<cases::Case>,
    only: &[String],
    mut report: impl FnMut(&Judged),
) -> Result<Vec<Judged>> {
    let facts = Facts::ask(server)?;
    let is_oracle = server.kind().name() == "kafka";
    let mut all = Vec::new();
    for (number, case) in cases.into_iter().enumerate() {
        if !only.is_empty() && !only.iter().any(|o| case.id.starts_with(o.as_str())) {
            continue;
        }
        let started = Instant::now();
        let verdict = if is_oracle {
            ask_oracle(server, &facts, number, &case)
        } else {
            let outcome = outcome(server, &facts, number, &case);
            judge(&case.id, outcome, &case.outcome, differences::of(&case.id))
        };
        let judged = Judged { case, verdict, millis: started.elapsed().as_millis() };
        report(&judged);
        all.push(judged);
    }
    Ok(all)
}

/// Records the outcomes of new cases from a server. Unimplemented and failed cases are reported as errors.
///
/// # Errors
/// When the server is unreachable.
pub fn record(
    server: &Server,
    wanted: Vec<cases::Case>,
    mut report: impl FnMut(Result<cases::Case, String>),
) -> Result<()> {
    let facts = Facts::ask(server)?;
    for (number, case) in wanted.into_iter().enumerate() {
        report(match outcome(server, &facts, number, &case) {
            Ok(Some(outcome)) => Ok(cases::Case { outcome, ..case }),
            Ok(None) => Err(format!("no code knows {}", case.id)),
            Err(error) => Err(format!("{}: {error:#}", case.id)),
        });
    }
    Ok(())
}

/// Runs a case and returns its outcome.
fn outcome(server: &Server, facts: &Facts, number: usize, case: &cases::Case) -> Result<Option<Value>> {
    let cx = &mut Context::new(server, facts, number);
    if case.data["steps"].is_array() { steps::run(cx, &case.data).map(Some) } else { areas::run(cx, &case.id) }
}

/// Checks that Apache Kafka gives the recorded outcome. Lists are sorted first, because it returns them in hash order.
fn ask_oracle(server: &Server, facts: &Facts, number: usize, case: &cases::Case) -> Verdict {
    let outcome = outcome(server, facts, number, case);
    judge(&case.id, outcome.map(|value| value.map(in_one_order)), &in_one_order(case.outcome.clone()), None)
}

fn judge(id: &str, outcome: Result<Option<Value>>, expected: &Value, known: Option<Difference>) -> Verdict {
    let not_run = |why| differences::not_run(id).map_or(Verdict::Failed(why), Verdict::NotRun);
    let value = match outcome {
        Ok(Some(value)) => value,
        Ok(None) => return not_run("no code knows it".to_owned()),
        Err(error) if error.is::<NotServed>() => return not_run(error.to_string()),
        Err(error) => return Verdict::Failed(format!("{error:#}")),
    };
    match known {
        None if value == *expected => Verdict::Agrees,
        None => Verdict::Differs(value),
        Some(known) if value == *expected => Verdict::Stale(known.reason),
        Some(known) if known.allows(&value) => Verdict::Known(known.reason),
        Some(known) => Verdict::Failed(format!("promised {}\n  got      {value}", known.promised)),
    }
}

/// Sorts lists of topics and partitions.
fn in_one_order(value: Value) -> Value {
    match value {
        Value::Array(all) => {
            let mut all: Vec<_> = all.into_iter().map(in_one_order).collect();
            if all.iter().all(|one| ["name", "partitionIndex"].iter().any(|key| one.get(key).is_some())) {
                all.sort_by_key(ToString::to_string);
            }
            all.into()
        }
        Value::Object(object) => object.into_iter().map(|(key, value)| (key, in_one_order(value))).collect(),
        other => other,
    }
}

/// A one-line count of cases by verdict.
#[must_use]
pub fn summary(all: &[Judged]) -> String {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for judged in all {
        let name = match &judged.verdict {
            Verdict::Agrees => "agree",
            Verdict::Differs(_) => "differ",
            Verdict::Known(_) => "known to differ",
            Verdict::Stale(_) => "agree against the list",
            Verdict::Failed(_) => "failed",
            Verdict::NotRun(_) => "are listed as not run",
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
    fn a_known_difference_passes_with_its_promised_outcome_alone() {
        let id = "comp.gzip.cut6";
        let verdict = |outcome| judge(id, outcome, &Value::Null, differences::of(id));
        assert!(matches!(verdict(Ok(Some("INVALID_RECORD(87)".into()))), Verdict::Known(_)));
        let unserved = NotServed("Produce".to_owned()).into();
        for outcome in [Ok(Some("NONE(0)".into())), Ok(None), Err(unserved), Err(anyhow::anyhow!("closed"))] {
            assert!(matches!(verdict(outcome), Verdict::Failed(_)));
        }
    }
}
