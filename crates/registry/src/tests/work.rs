//! Requests whose parsing and comparing is left to other threads.

use std::cell::Cell;
use std::time::Duration;

use milena_memory::{Budget, Use};
use milena_schema::Memory;
use serde_json::{Value, json};

use super::{Registry, run};
use crate::api::decide;
use crate::work::{CHECK_BUDGET, Work};
use crate::{AllRights, Request};

/// Too large to be parsed in a decision.
fn large(items: &str, label: usize) -> Value {
    json!({"schema": json!({"type": "array", "items": items, "label": label, "pad": "x".repeat(70_000)}).to_string()})
}

struct Registration {
    registry: Registry,
    request: Request,
    work: Work,
}

impl Registration {
    /// Has got as far as its comparisons with three versions.
    fn new(old: impl Fn(usize) -> Value, new: &Value) -> Self {
        let mut registry =
            run("PUT /config {\"compatibility\":\"BACKWARD_TRANSITIVE\"}\nPOST /subjects/r/versions {$EMPTY}");
        (0..3).for_each(|label| registry.run(&format!("POST /subjects/s/versions {}", old(label))));
        let request = Request::parse("POST", "/subjects/s/versions", None, new.to_string().as_bytes()).unwrap();
        let mut this = Self { registry, request, work: Work::default() };
        while !this.work.is_comparing() {
            this.run(Duration::ZERO, false);
            assert_eq!(this.decide(), None);
        }
        assert_eq!(this.work.pending(), 3);
        this
    }

    fn decide(&mut self) -> Option<String> {
        decide(&self.registry.state, &self.request, &AllRights, "", &mut self.work).map(|(_, response)| response.body)
    }

    /// The clock advances by `tick` whenever it is read.
    fn run(&mut self, tick: Duration, is_abandoned: bool) {
        let now = Cell::new(Duration::ZERO);
        let clock = || now.replace(now.get() + tick);
        self.work.run(&|schema| self.registry.state.references_of(schema), &clock, &|| is_abandoned);
    }

    fn assert_ends_with(&mut self, part: &str) {
        let response = (0..10).find_map(|_| {
            self.run(Duration::ZERO, false);
            self.decide()
        });
        assert!(response.as_ref().unwrap().contains(part), "{:.300}", response.unwrap());
    }
}

#[test]
fn a_check_yields_between_versions_and_ends_with_its_client_or_its_budget() {
    let mut registration = Registration::new(|label| large("int", label), &large("long", 0));
    registration.run(Duration::ZERO, true);
    assert_eq!(registration.work.pending(), 3);
    registration.run(CHECK_BUDGET / 4, false);
    assert_eq!(registration.work.pending(), 2);
    registration.run(CHECK_BUDGET / 4, false);
    registration.assert_ends_with("exceeds its budget of 15 s");
}

#[test]
fn a_small_schema_matches_no_pattern_in_a_decision_or_past_the_budget() {
    let body = |schema: Value| json!({"schemaType": "JSON", "schema": schema.to_string()});
    let old = |label| body(json!({"label": label, "properties": {"a": {"type": "null"}}}));
    let mut registration = Registration::new(old, &body(json!({"patternProperties": {"a": {}}})));
    registration.run(CHECK_BUDGET, false);
    registration.assert_ends_with("compares fewer (BACKWARD_TRANSITIVE against version 3)");
}

#[test]
fn changes_during_a_check_count() {
    let mut new = large("long", 0);
    new["references"] = json!([{"name": "R", "subject": "r", "version": 1}]);
    let replace_target = r#"DELETE /subjects/r
        DELETE /subjects/r?permanent=true
        APPEND {"keytype":"SCHEMA","subject":"r","version":1,"magic":1} {"id":9,"schema":"{"}"#;
    for (change, outcome) in [
        ("", r#""version":4"#),
        (&format!("POST /subjects/s/versions {}", large("double", 0)), "against version 4"),
        (r#"PUT /config {"compatibility":"FULL"}"#, "FULL against version 3"),
        (replace_target, "reference R"),
    ] {
        let mut registration = Registration::new(|label| large("int", label), &new);
        registration.run(Duration::ZERO, false);
        registration.registry.run(change);
        registration.assert_ends_with(outcome);
    }
}

#[test]
fn the_printed_texts_of_a_response_need_memory() {
    let registry = run("POST /subjects/r/versions {$EMPTY}");
    let share = Budget::default().share(Use::Schemas).clone();
    let request = Request::parse("GET", "/schemas?format=resolved", None, b"").unwrap();
    let status =
        || decide(&registry.state, &request, &AllRights, "", &mut Work::new(&Memory::new(&share))).unwrap().1.status;
    assert_eq!(status(), 200);

    let _others = share.try_take(share.limit()).unwrap();
    assert_eq!(status(), 503);
}

#[test]
fn a_list_has_all_schemas_that_were_printed_in_batches() {
    let mut registry = Registry::default();
    (0..20).for_each(|label| registry.run(&format!("POST /subjects/{label}/versions {}", large("int", label))));
    assert!(registry.send("GET /schemas?format=resolved") == registry.send("GET /schemas"));
}
