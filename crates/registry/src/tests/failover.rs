//! The ids that a forced promotion of a mirrored `_schemas` skips.

use super::{Registry, run};
use crate::state::{Changes, Failover};

fn fail_over(registry: &mut Registry, epoch: i32, number: i32) {
    for record in Changes::new(&registry.state).skip_ids(Failover { epoch, number }) {
        registry.append(record).unwrap();
    }
}

#[test]
fn each_failover_skips_ids_once_in_known_and_unknown_contexts() {
    let mut registry = run(r#"
        POST /subjects/a/versions {$INT} => {"id":1}
        POST /subjects/b/versions {$LONG} => {"id":2}
        POST /subjects/:.known:a/versions {$INT} => {"id":1}"#);
    fail_over(&mut registry, 7, 1);
    registry.run("COMPACT");
    fail_over(&mut registry, 7, 1);
    registry.run(
        r#"
        POST /subjects/c/versions {$INT} => {"id":1}
        POST /subjects/d/versions {$STRING} => {"id":100003}
        POST /subjects/:.known:b/versions {$LONG} => {"id":100002}
        POST /subjects/:.lost:a/versions {$INT} => {"id":100001}
        GET /schemas/ids/100002 => !40403"#,
    );
    fail_over(&mut registry, 9, 2);
    registry.run(
        r#"
        COMPACT
        POST /subjects/e/versions {$EMPTY} => {"id":200004}
        POST /subjects/:.later:a/versions {$INT} => {"id":200001}"#,
    );
}

#[test]
fn a_schema_that_a_failover_has_lost_can_be_imported_with_its_id() {
    let mut registry = run("POST /subjects/a/versions {$INT}");
    fail_over(&mut registry, 7, 1);
    registry.run(
        r#"
        PUT /mode/b {"mode":"IMPORT"}
        POST /subjects/b/versions {$LONG,"id":2,"version":1} => {"id":2}
        POST /subjects/c/versions {$STRING} => {"id":100002}"#,
    );
}

#[test]
fn a_failover_skips_the_ids_of_each_drill_since_the_last_one() {
    let mut registry = run("POST /subjects/a/versions {$INT}");
    fail_over(&mut registry, 7, 3);
    registry.run(r#"POST /subjects/b/versions {$LONG} => {"id":300002}"#);
    fail_over(&mut registry, 9, 5);
    registry.run(r#"POST /subjects/c/versions {$STRING} => {"id":500003}"#);
}
