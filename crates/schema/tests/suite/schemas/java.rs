//! Compares Avro texts and verdicts with those of Apache Avro's Java library.

use std::process::Command;

use milena_schema::{Direction, Format, ParsedSchema, Policy};
use milena_testkit::{cache, oracle, rounds};

use super::{avro, generate, quoted, rows};

/// The line that `AvroVerdicts.java` prints for a pair.
fn outcome(pair: &[String; 2]) -> String {
    let schemas = pair.each_ref().map(|text| ParsedSchema::parse(Format::Avro, text, &[]));
    let mut cells = schemas.each_ref().map(|it| it.as_ref().map_or("invalid".to_owned(), ParsedSchema::text)).to_vec();
    if let [Ok(old), Ok(new)] = &schemas {
        for direction in [Direction::Backward, Direction::Forward] {
            cells.push(new.incompatibilities(old, direction, Policy::Strict).is_empty().to_string());
        }
    }
    cells.join("\t")
}

fn java_outcomes(pairs: &[[String; 2]]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let classes = format!("{}/*:.", oracle::ensure_avro_jars().unwrap().display());
    let run = |program: &str, args: &[&str]| {
        let output = Command::new(program).current_dir(&dir).args(["-cp", &classes]).args(args).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let source = cache::repository().join("compat/avro/AvroVerdicts.java");
    std::fs::write(dir.path().join("pairs"), pairs.as_flattened().join("\n")).unwrap();
    run("javac", &["-J-XX:TieredStopAtLevel=1", "-Xlint:all", "-Werror", "-d", ".", source.to_str().unwrap()]);
    run("java", &["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "AvroVerdicts", "pairs"])
}

#[test]
#[ignore = "needs Java and Maven"]
fn apache_avro_has_the_same_texts_and_verdicts() {
    let mut pairs: Vec<_> = (0..5000 * rounds()).map(|seed| generate::pair(Format::Avro, seed)).collect();
    let changes = rows(avro::CHANGES).map(|[old, new, _, _]| [old, new]);
    let tables = changes.chain(rows(avro::TEXTS)).chain(rows(avro::INVALID).map(|[text, _]| [text; 2]));
    pairs.extend(tables.map(|pair| pair.map(|text| quoted(&avro::expand(text)))));
    let java = java_outcomes(&pairs);
    assert_eq!(java.lines().count(), pairs.len());
    let mut differences = Vec::new();
    for (pair, expected) in pairs.iter().zip(java.lines()) {
        let actual = outcome(pair);
        differences
            .extend((actual != expected).then(|| format!("{}\nJava:   {expected}\nMilena: {actual}", pair.join("\n"))));
    }
    differences.sort_by_key(String::len);
    let count = differences.len();
    assert!(count == 0, "{count} differences:\n{}", differences[..count.min(5)].join("\n\n"));
    for ending in ["true\ttrue", "true\tfalse", "false\ttrue", "false\tfalse", "invalid"] {
        let count = java.lines().filter(|line| line.ends_with(ending)).count();
        println!("{ending}: {count}");
        assert!(count > pairs.len() / 50);
    }
}
