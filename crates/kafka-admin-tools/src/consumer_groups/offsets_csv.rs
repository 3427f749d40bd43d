//! The CSV of `--export` and `--from-file`: `topic,partition,offset` for a single group, otherwise with the group in front.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use csv::{ReaderBuilder, StringRecord};
use milena_client::admin::TopicPartition;

/// New offsets of each group.
pub(crate) type Plan = BTreeMap<String, BTreeMap<TopicPartition, i64>>;

/// Starts of the notices that the tool prints along with an export.
const NOTICES: [&str; 4] =
    ["Warn: Partition ", "WARN: No action ", "Error: Assignments can only be reset ", "Error: No reset plan "];

/// A row of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Row {
    /// The line that it starts on, from 1.
    pub line: usize,
    pub group: String,
    pub partition: TopicPartition,
    pub offset: i64,
}

/// The plan as CSV; `single` leaves out the group.
pub(crate) fn write(plan: &Plan, single: bool) -> String {
    let mut text = String::new();
    for (group, offsets) in plan {
        let quoted = group.contains(|c: char| matches!(c, '"' | ',') || c.is_whitespace() || c.is_control());
        let group = if quoted { format!("\"{}\"", group.replace('"', "\"\"")) } else { group.clone() };
        for (partition, offset) in offsets {
            if !single {
                let _ = write!(text, "{group},");
            }
            let _ = writeln!(text, "{},{},{offset}", partition.topic, partition.partition);
        }
    }
    text.push('\n');
    text
}

/// The rows of a file. Rows without a group belong to `group`.
///
/// # Errors
/// The line and the cause.
pub(crate) fn read(text: &str, group: Option<&str>) -> Result<Vec<Row>, String> {
    let text: String = text.split_inclusive('\n').map(|line| if is_ignored(line) { "\n" } else { line }).collect();
    let splits = |delimiter: &u8| records(&text, *delimiter).next().is_some_and(|(_, fields)| fields.len() >= 3);
    let delimiter = [b',', b';', b'\t'].into_iter().find(splits).unwrap_or(b',');
    let text = trim_unquoted(&text, delimiter.into());
    let mut records = records(&text, delimiter).peekable();
    let Some((line, first)) = records.peek() else { return Ok(Vec::new()) };
    let header = Columns::from_header(first);
    let columns = header.unwrap_or_else(|| Columns::from_count(first.len()));
    if columns.group.is_none() && group.is_none() && first.len() == 3 {
        return Err(format!("line {line}: no group column; add one in front, or name exactly one --group"));
    }
    // With one group and no header, each row may name a group or not.
    let may_mix = header.is_none() && group.is_some();
    let row = |(line, fields): (usize, StringRecord)| {
        let columns = if may_mix { Columns::from_count(fields.len()) } else { columns };
        columns.row(line, &fields, group).map_err(|cause| format!("line {line}: {cause}"))
    };
    records.skip(header.is_some().into()).map(row).collect()
}

/// A notice, or Excel's delimiter hint.
fn is_ignored(line: &str) -> bool {
    NOTICES.iter().any(|start| line.starts_with(start)) || matches!(line.trim_end(), "sep=," | "sep=;")
}

/// The records that are not blank, each with its line and without empty fields at its end.
fn records(text: &str, delimiter: u8) -> impl Iterator<Item = (usize, StringRecord)> {
    let reader =
        ReaderBuilder::new().has_headers(false).flexible(true).delimiter(delimiter).from_reader(text.as_bytes());
    let (mut line, mut counted) = (1, 0);
    reader.into_records().filter_map(move |record| {
        let mut record = record.expect("UTF-8 in memory, with any number of fields");
        // The reader's position is before any blank lines.
        let rest = &text.as_bytes()[usize::try_from(record.position()?.byte()).ok()?..];
        let start = text.len() - rest.len() + rest.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        let skipped = &text[std::mem::replace(&mut counted, start)..start];
        line += skipped.matches(['\r', '\n']).count() - skipped.matches("\r\n").count();
        let empty = record.iter().rev().take_while(|field| field.trim().is_empty()).count();
        record.truncate(record.len() - empty);
        (!record.is_empty()).then_some((line, record))
    })
}

/// Removes the blanks around fields. The library's trimming would also change quoted names, and miss a quote after a blank.
fn trim_unquoted(text: &str, delimiter: char) -> String {
    let ends = [delimiter, '\n', '\r'];
    let trim = |piece: &str| {
        let field = piece.trim_end_matches(ends);
        [field.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}'), &piece[field.len()..]].concat()
    };
    let part = |(index, part): (usize, &str)| match index % 2 {
        0 => part.split_inclusive(ends).map(trim).collect(),
        _ => part.to_owned(),
    };
    text.split('"').enumerate().map(part).collect::<Vec<String>>().join("\"")
}

/// The position of each field in a record.
#[derive(Debug, Clone, Copy)]
struct Columns {
    count: usize,
    group: Option<usize>,
    topic: usize,
    partition: usize,
    offset: usize,
}

impl Columns {
    fn from_header(fields: &StringRecord) -> Option<Self> {
        let find = |names: &[&str]| fields.iter().position(|field| names.contains(&&*field.to_lowercase()));
        let columns = Self {
            count: fields.len(),
            group: find(&["group"]),
            topic: find(&["topic"])?,
            partition: find(&["partition"])?,
            offset: find(&["offset", "new-offset"])?,
        };
        // An unknown column may hold the group under another name.
        (columns.count == 3 + usize::from(columns.group.is_some())).then_some(columns)
    }

    fn from_count(count: usize) -> Self {
        match count {
            4.. => Self { count: 4, group: Some(0), topic: 1, partition: 2, offset: 3 },
            _ => Self { count: 3, group: None, topic: 0, partition: 1, offset: 2 },
        }
    }

    fn row(self, line: usize, fields: &StringRecord, group: Option<&str>) -> Result<Row, String> {
        if fields.len() != self.count {
            let names = if self.group.is_some() { "group,topic,partition,offset" } else { "topic,partition,offset" };
            return Err(format!("expected {} fields ({names}), found {}", self.count, fields.len()));
        }
        let topic = fields[self.topic].trim();
        if topic.is_empty() || !topic.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')) {
            return Err(format!("`{topic}` is not a topic name"));
        }
        Ok(Row {
            line,
            group: self.group.map(|column| &fields[column]).or(group).unwrap_or_default().to_owned(),
            partition: TopicPartition::new(topic, number("partition", &fields[self.partition])?),
            offset: number("offset", &fields[self.offset])?,
        })
    }
}

fn number<T: std::str::FromStr>(name: &str, field: &str) -> Result<T, String> {
    let field = field.trim();
    // Data frames write 3 as `3.0`. `3.000` may be three thousand.
    let digits = field.strip_suffix(".0").unwrap_or(field);
    digits.parse().map_err(|_| format!("{name} `{field}` is not a plain integer"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(text: &str, group: Option<&str>) -> Plan {
        let mut plan = Plan::new();
        for row in read(text, group).unwrap() {
            plan.entry(row.group).or_default().insert(row.partition, row.offset);
        }
        plan
    }

    fn offsets() -> BTreeMap<TopicPartition, i64> {
        BTreeMap::from([(TopicPartition::new("t", 0), 3), (TopicPartition::new("t", 1), 4)])
    }

    #[test]
    fn an_exported_plan_can_be_read() {
        let simple = Plan::from([("g".to_owned(), offsets())]);
        assert_eq!(write(&simple, true), "t,0,3\nt,1,4\n\n");
        assert_eq!(write(&simple, false), "g,t,0,3\ng,t,1,4\n\n");
        for name in
            ["a,b", "q\"uo", " lead ", "n\n\nl\r\n", "t\tb", "#h", "a;b;c;d", "a\\b", "é", "\x1b[1m", "group", "sep=;"]
        {
            let exported = Plan::from([(name.to_owned(), offsets())]);
            assert_eq!(plan(&write(&exported, false), None), exported, "{name:?}");
        }
    }

    #[test]
    fn ordinary_files_give_the_same_plan() {
        for text in [
            "t, 0, 3\nt, 1, 4\n",
            " t ,0 ,\t3 \r\n\r\n  \r\nt,1,4",
            "t,0,3\rt,1,4\r",
            "t,0,3\ng,t,1,4\n",
            "g,t,0,3\nt,1,4\n",
            "\"t\", \"0\", \"3\"\n \"t\" ,+1,4.0\n",
            "t,0,3,\n,,,\nt,1,4,\n",
            "sep=;\nt;0;3\nt;1;4\n",
            "t\t0\t3\nt\t1\t4\n",
            "Topic,Partition,Offset\nt,0,3\nt,1,4\n",
            "offset;partition;topic;group\n3;0;t;g\n4;1;t;g\n",
            "g, t, 0, 3\n\u{feff}\"g\",t,1,4\n",
            "\nWarn: Partition 0 from topic t is empty. Falling back to latest known offset.\nt,0,3\nt,1,4\n\n",
        ] {
            assert_eq!(plan(text, Some("g")), Plan::from([("g".to_owned(), offsets())]), "{text:?}");
        }
    }

    #[test]
    fn an_ambiguous_row_is_reported_with_its_line() {
        let error = |text| read(text, Some("g")).unwrap_err();
        assert_eq!(error("t,0,3\r\n\r\nt,1,\r\n"), "line 3: expected 3 fields (topic,partition,offset), found 2");
        assert_eq!(
            error("topic,partition,offset\nt,1,1,234\n"),
            "line 2: expected 3 fields (topic,partition,offset), found 4"
        );
        assert!(read("g,t,0,3\nt,1,4\n", None).unwrap_err().starts_with("line 2: expected 4 fields"));
        assert_eq!(error("\n\nt;0;1.000\n"), "line 3: offset `1.000` is not a plain integer");
        assert_eq!(error("\"a\nb\",t,0,3\ng,t,x,3\n"), "line 3: partition `x` is not a plain integer");
        assert_eq!(error("t,0,1.2E+11\n"), "line 1: offset `1.2E+11` is not a plain integer");
        assert_eq!(error("#t,0,3\n"), "line 1: `#t` is not a topic name");
        assert!(error("t,0,3\n\"t,1,4\nt,2,5\n").starts_with("line 2: expected 3 fields"));
        assert!(read("t,0,3\n", None).unwrap_err().starts_with("line 1: no group column"));
    }
}
