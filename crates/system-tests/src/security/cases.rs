//! The security cases of `data/security/cases.jsonl`, with outcomes recorded from Apache Kafka.
//!
//! | field | meaning |
//! |---|---|
//! | `run` | the procedure, which may read further fields |
//! | `server` | sections of `settings.txt`; cases with the same ones share a node |
//! | `alone` | the case needs a node of its own, because it changes the node or waits |
//! | `acls`, `quotas` | created before the procedure runs |
//! | `user`, `listener`, `topic` | by default `$U`, `TEST` and `$R.t` |
//!
//! Each case has its own user `$U` and name prefix `$R`, which an outcome shows as `U` and `R`.

mod acls;
mod clients;
mod context;
mod dialogue;
mod quotas;
mod requests;
mod scram;
mod tls;
mod tokens;

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use milena_testkit::differential::cases::{self, Case};
use milena_testkit::differential::runner::{self, CaseResult};
use milena_testkit::parallel;
use milena_testkit::server::Options;
use serde_json::Value;

use super::node::Node;
use super::responses::text;
use super::{Needs, Suite, data};
use context::Context;

/// Most nodes wait for a session or a throttle to end.
const NODES_PER_CORE: usize = 2;

/// Procedures by name. Each returns the outcome of a case.
type Procedures = &'static [(&'static str, fn(&mut Context<'_>) -> Result<Value>)];

const PROCEDURES: [Procedures; 8] =
    [acls::ALL, clients::ALL, dialogue::ALL, quotas::ALL, requests::ALL, scram::ALL, tls::ALL, tokens::ALL];

/// Runs the cases whose ids begin with one of `only`, or all.
pub(super) fn run_by_id(milena: &Options, only: &[String]) -> Result<()> {
    let mut all = cases::from_file(&data("cases.jsonl"))?;
    runner::ensure_selected(only, all.iter().map(|case| &case.id))?;
    all.retain(|case| only.is_empty() || only.iter().any(|prefix| case.id.starts_with(prefix)));
    run(milena, all)
}

/// Runs the cases that need exactly this.
pub(super) fn run_needing(milena: &Options, needed: Needs) -> Result<()> {
    let mut all = cases::from_file(&data("cases.jsonl"))?;
    all.retain(|case| needs(case) == needed);
    run(milena, all)
}

fn needs(case: &Case) -> Needs {
    let has_section = |names: &[&str]| text(&case.data["server"]).split(' ').any(|section| names.contains(&section));
    let is_among = |procedures: Procedures| procedures.iter().any(|(name, _)| case.data["run"] == *name);
    if is_among(clients::ALL) || has_section(&["jks", "required"]) {
        Needs::Java
    } else if is_among(tls::ALL) || has_section(&["ssl", "sasl-ssl", "oauth"]) {
        Needs::Keys
    } else {
        Needs::Nothing
    }
}

fn run(milena: &Options, all: Vec<Case>) -> Result<()> {
    let suite = &Suite::new(milena, all.iter().map(needs).max().context("no case is selected")?)?;
    let mut by_node: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for case in all {
        let own_node = (case.data["alone"] == true).then(|| case.id.clone());
        by_node.entry((text(&case.data["server"]).to_owned(), own_node)).or_default().push(case);
    }

    let run = |((sections, _), cases): ((String, _), _)| run_on_node(suite, &sections, cases);
    let results = parallel::map(NODES_PER_CORE * parallel::cores(), by_node.into_iter(), run).concat();
    println!("{}", runner::summary(&results));
    crate::expect_none(results.iter().filter(|result| result.is_bad()))
}

fn run_on_node(suite: &Suite, sections: &str, cases: Vec<Case>) -> Vec<CaseResult> {
    let mut node = Node::start(suite, sections, (0..cases.len()).map(context::user_name).collect());
    let run = |(number, case): (usize, Case)| {
        let started = Instant::now();
        let node = node.as_mut().map_err(|error| anyhow::anyhow!("{error:#}"));
        let outcome = node.and_then(|node| outcome(suite, node, number, &case));
        CaseResult::new(case, outcome, started)
    };
    cases.into_iter().enumerate().map(run).collect()
}

fn outcome(suite: &Suite, node: &mut Node, number: usize, case: &Case) -> Result<Value> {
    let procedure = PROCEDURES.into_iter().flatten().find(|(name, _)| case.data["run"] == *name);
    let mut cx = Context::new(suite, node, number, &case.data)?;
    let outcome = procedure.context("no such procedure")?.1(&mut cx);
    let cleanup = cx.remove_quotas();
    ensure!(!cx.node.server.log().contains("panicked"), "the node panicked: {}", cx.node.server.log_tail(10));
    let outcome = cx.anonymize(&outcome?)?;
    cleanup.map(|()| outcome)
}
