//! Random requests, with restarts on random compactions of the log.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde_json::json;

use super::Registry;
use crate::{Record, State, split_subject};

const SUBJECTS: [&str; 4] = ["a", "b", ":.c:a", ":.c:b"];
const STEPS: usize = 200;

/// Replays a compaction of `log`. `removes` decides on each record that a cleaner may remove: one with a later record
/// of its key, or a tombstone without an earlier one.
pub(super) fn replay(log: &[Record], removes: &mut dyn FnMut() -> bool) -> State {
    let last: BTreeMap<_, _> = log.iter().map(|record| &record.key).zip(0..).collect();
    let mut kept = BTreeSet::new();
    let mut state = State::default();
    for (Record { key, value }, offset) in log.iter().zip(0..) {
        let is_removable = offset < last[key] || (value.is_none() && !kept.contains(key));
        if !(is_removable && removes()) {
            kept.insert(key);
            // The callers check the state, which shows a record that was skipped by mistake.
            let _ = state.apply(offset, key, value.as_deref(), offset);
        }
    }
    state
}

/// A request and its kind.
fn random_request(rng: &mut Rng, subjects: &[&str]) -> (&'static str, String) {
    let subject = *rng.choice(subjects).unwrap();
    let scope = rng.choice([subject, subject, "", ":.c:"]).unwrap();
    let version = rng.choice(["1", "2", "3", "latest", "latest"]).unwrap();
    let mut body = json!({"schema": json!({"type": "int", "variant": rng.u8(..5)}).to_string()});
    match rng.u8(..10) {
        0 => body["references"] = json!([{"name": "r", "subject": rng.choice(subjects), "version": -1}]),
        1 => body["metadata"] = json!({"properties": {"p": rng.bool()}}),
        _ => {}
    }
    match rng.u8(..24) {
        0..6 => ("register", format!("POST /subjects/{subject}/versions {body}")),
        6..10 => {
            body["id"] = json!(rng.u8(1..16));
            body["version"] = json!(rng.u8(..5));
            ("import", format!("POST /subjects/{subject}/versions {body}"))
        }
        10..12 => ("delete version", format!("DELETE /subjects/{subject}/versions/{version}")),
        12..14 => ("purge version", format!("DELETE /subjects/{subject}/versions/{version}?permanent=true")),
        14..16 => ("delete subject", format!("DELETE /subjects/{subject}")),
        16..18 => ("purge subject", format!("DELETE /subjects/{subject}?permanent=true")),
        18..20 => {
            let mode = json!({"mode": rng.choice(["IMPORT", "READWRITE"])});
            ("set mode", format!("PUT /mode/{scope}?force={} {mode}", rng.bool()))
        }
        20 => ("delete mode", format!("DELETE /mode/{scope}")),
        21 => ("set config", format!("PUT /config/{scope} {}", json!({"compatibility": rng.choice(["NONE", "FULL"])}))),
        22 => ("delete config", format!("DELETE /config/{scope}")),
        _ => ("delete context", "DELETE /contexts/.c".into()),
    }
}

/// Every field and index, except for the hashes that searches have cached.
fn dump(state: &State) -> String {
    let text = format!("{state:?}");
    let mut parts = text.split("printed_hash: ");
    parts.next().into_iter().chain(parts.map(|part| part.split_once(')').unwrap().1)).collect()
}

#[test]
fn any_compaction_replays_to_the_same_state_and_an_id_never_names_two_schemas() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let mut sent = BTreeSet::new();
    let mut written = BTreeSet::new();
    for seed in number("MILENA_SEED").map_or(0..40 * number("MILENA_ROUNDS").unwrap_or(1), |seed| seed..seed + 1) {
        println!("MILENA_SEED={seed}");
        let mut rng = Rng::with_seed(seed);
        let mut registry = Registry::default();
        // Fewer subjects have longer histories.
        let subjects = &SUBJECTS[..rng.choice([1, 2, 4]).unwrap()];
        let mut named = BTreeMap::new();
        for _ in 0..STEPS {
            let (kind, request) = random_request(&mut rng, subjects);
            let length = registry.log.len();
            registry.send(&request);
            sent.insert(kind);
            if registry.log.len() == length {
                continue;
            }
            written.insert(kind);
            for subject in SUBJECTS {
                for schema in registry.state.versions(subject).map(|entry| entry.schema()) {
                    let first = named.entry((split_subject(subject).0, schema.id())).or_insert_with(|| schema.clone());
                    assert!(first.has_content_of(schema), "after {request}: {first:?} became {schema:?}");
                    registry.state.references_of(schema).expect(&request);
                }
            }
            if rng.u8(..4) == 0 {
                let share = rng.choice([0.3, 0.7, 1.0]).unwrap();
                let restarted = replay(&registry.log, &mut || rng.f64() < share);
                assert_eq!(dump(&restarted), dump(&registry.state), "after {request}");
                registry.state = restarted;
            }
        }
    }
    assert!(written == sent || number("MILENA_SEED").is_some(), "only {written:?} wrote records");
}
