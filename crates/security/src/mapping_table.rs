//! Compares principal mapping rules with Kafka's recorded results.

use percent_encoding::percent_decode_str;

/// Checks a table of Kafka's results, whose format `compat/security/MappingRules.java` describes.
pub(crate) fn assert_table<R>(table: &str, parse: fn(&str) -> Option<R>, apply: fn(&R, &str) -> Option<String>) {
    assert!(table.lines().count() > 20);
    let mut differences = Vec::new();
    for line in table.lines() {
        let cells: Vec<_> = line.split('\t').map(|cell| percent_decode_str(cell).decode_utf8_lossy()).collect();
        let rules = parse(&cells[0]);
        for case in cells[1..].chunks(2) {
            let result = match rules.as_ref().map(|rules| apply(rules, &case[0])) {
                None => "invalid".to_owned(),
                Some(None) => "rejected".to_owned(),
                Some(Some(user)) => format!("<{user}>"),
            };
            differences.extend((result != case[1]).then(|| format!("{} {case:?}: {result:?}", cells[0])));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
