//! Compares Avro texts and verdicts with those of Apache Avro's Java library.

use milena_schema::{Direction, Format, ParsedSchema, Policy, References};
use milena_testkit::recording::Recording;
use milena_testkit::rounds;
use twox_hash::XxHash32;

use super::{avro, generate, quoted, rows};
use crate::avro_json::java_outcomes;

/// A case's id is the digest of its pair.
const RECORDING: Recording = Recording {
    path: "crates/schema/tests/data/avro_verdicts.txt",
    command: "cargo xtask test -p schema apache_avro -- --ignored",
};
const RECORDED_SEEDS: u64 = 5000;

/// The pairs of the tables, followed by generated ones.
fn pairs(seeds: u64) -> Vec<[String; 2]> {
    let changes = rows(avro::CHANGES).map(|[old, new, _, _]| [old, new]);
    let tables = changes.chain(rows(avro::TEXTS)).chain(rows(avro::INVALID).map(|[text, _]| [text; 2]));
    let tables = tables.map(|pair| pair.map(|text| quoted(&avro::expand(text))));
    tables.chain((0..seeds).map(|seed| generate::pair(Format::Avro, seed))).collect()
}

fn digest(text: &str) -> String {
    format!("{:08x}", XxHash32::oneshot(0, text.as_bytes()))
}

fn id(pair: &[String; 2]) -> String {
    digest(&pair.join("\n"))
}

/// An outcome with digests in place of the schemas' texts.
fn abridged(outcome: &str) -> String {
    let cell = |cell: &str| if ["invalid", "true", "false"].contains(&cell) { cell.to_owned() } else { digest(cell) };
    outcome.split('\t').map(cell).collect::<Vec<_>>().join("\t")
}

/// The line that `AvroVerdicts.java` prints for a pair.
fn outcome(pair: &[String; 2]) -> String {
    let schemas = pair.each_ref().map(|text| ParsedSchema::parse(Format::Avro, text, &References::default()));
    let mut cells = schemas.each_ref().map(|it| it.as_ref().map_or("invalid".to_owned(), ParsedSchema::text)).to_vec();
    if let [Ok(old), Ok(new)] = &schemas {
        for direction in [Direction::Backward, Direction::Forward] {
            // Java ignores logical types, as Milena does for any version but the latest.
            let reasons = new.incompatibilities_unless(old, direction, Policy::Strict, false, &|| false);
            cells.push(reasons.unwrap().is_empty().to_string());
        }
    }
    cells.join("\t")
}

/// `form` converts an outcome to the form of those in `java`.
fn assert_same_outcomes(pairs: &[[String; 2]], java: &[String], form: fn(&str) -> String) {
    assert_eq!(java.len(), pairs.len());
    let mut differences = Vec::new();
    for (pair, expected) in pairs.iter().zip(java) {
        let actual = form(&outcome(pair));
        if actual != *expected {
            differences.push(format!("{}\nJava:   {expected}\nMilena: {actual}", pair.join("\n")));
        }
    }
    differences.sort_by_key(String::len);
    let count = differences.len();
    assert!(count == 0, "{count} differences:\n{}", differences[..count.min(5)].join("\n\n"));
    for ending in ["true\ttrue", "true\tfalse", "false\ttrue", "false\tfalse", "invalid"] {
        let count = java.iter().filter(|line| line.ends_with(ending)).count();
        println!("{ending}: {count}");
        assert!(count > pairs.len() / 50);
    }
}

#[test]
#[ignore = "long; `cargo xtask test` runs it"]
fn avro_texts_and_verdicts_are_the_recorded_ones() {
    let pairs = pairs(RECORDED_SEEDS);
    assert_same_outcomes(&pairs, &RECORDING.outcomes(pairs.iter().map(id)).unwrap(), abridged);
}

/// Checks the recording. Also compares the whole texts, and the pairs of further rounds.
#[test]
#[ignore = "needs Apache Avro"]
fn apache_avro_has_the_same_texts_and_verdicts() {
    let all = pairs(RECORDED_SEEDS * rounds());
    let java = java_outcomes("AvroVerdicts", &all);
    let live: Vec<_> = pairs(RECORDED_SEEDS).iter().zip(&java).map(|(pair, line)| (id(pair), abridged(line))).collect();
    RECORDING.check(&live).unwrap();
    assert_same_outcomes(&all, &java, str::to_owned);
}
