//! The recorded cases.

use std::fmt;
use std::io::{BufRead, BufReader};
use std::path::Path;

use anyhow::{Context, Result};
use flate2::read::GzDecoder;
use serde_json::{Value, json};

const DATA: &[u8] = include_bytes!("../../data/oracle-cases.jsonl.gz");
/// Further cases, recorded in the same way.
const MORE: &str = include_str!("../../data/more-cases.jsonl");
/// Data-driven cases of share partitions and the share coordinator.
const SHARE: &str = include_str!("../../data/share-cases.jsonl");
/// Data-driven cases of the write path, which list their own requests.
const PRODUCE: &[u8] = include_bytes!("../../data/produce-cases.jsonl.gz");

/// One test case and the outcome recorded from Apache Kafka.
#[derive(Debug, Clone, PartialEq)]
pub struct Case {
    /// `area.name.parameters`.
    pub id: String,
    /// The description of the case.
    pub text: String,
    /// The outcome, with values that vary between runs replaced by `<names>`.
    pub outcome: Value,
    /// The case's JSON line. A data-driven case has topics and steps here. For other cases the id determines the
    /// requests.
    pub data: Value,
}

impl Case {
    /// The part of the id before the first dot.
    #[must_use]
    pub fn area(&self) -> &str {
        self.id.split('.').next().unwrap_or_default()
    }

    /// Whether the case uses Kafka's Java client instead of raw requests. `cargo xtask compat` runs exactly these.
    #[must_use]
    pub fn uses_java_client(&self) -> bool {
        self.area() == "client" || ["idem.java-enable-false", "txn.new.java", "txn.old.java"].contains(&&*self.id)
    }
}

impl fmt::Display for Case {
    /// Formats the case as a line of the data file.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut data = self.data.clone();
        data["outcome"] = self.outcome.clone();
        data.fmt(f)
    }
}

/// All recorded cases in their order.
///
/// # Errors
/// When the data is corrupt.
pub fn all() -> Result<Vec<Case>> {
    let more = MORE.lines().chain(SHARE.lines()).map(|line| Ok(line.to_owned()));
    let unpacked = |packed| BufReader::new(GzDecoder::new(packed)).lines();
    unpacked(DATA).chain(more).chain(unpacked(PRODUCE)).map(|line| parse(&line?)).collect()
}

/// Reads cases from a file. Each line is either JSON, or an id, a tab and a description. A missing outcome is null.
///
/// # Errors
/// When the file cannot be read.
pub fn from_file(path: &Path) -> Result<Vec<Case>> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let named = |id: &str, words: &str| {
        let area = id.split('.').next();
        case(json!({"id": id, "area": area, "case": words}))
    };
    text.lines()
        .map(|line| match line.split_once('\t') {
            Some((id, words)) => named(id, words),
            None => parse(line),
        })
        .collect()
}

fn parse(line: &str) -> Result<Case> {
    case(serde_json::from_str(line).with_context(|| line.to_owned())?)
}

fn case(mut data: Value) -> Result<Case> {
    let text = |key: &str| data[key].as_str().map(str::to_owned).with_context(|| format!("a case without {key}"));
    let (id, text) = (text("id")?, text("case")?);
    Ok(Case { id, text, outcome: data["outcome"].take(), data })
}
