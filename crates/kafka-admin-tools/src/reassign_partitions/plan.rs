//! The reassignment JSON file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use milena_client::admin::TopicPartition;
use serde_json::json;

use super::super::json::{Json, JsonFile};
use super::{Assignment, JavaException, commas, java};

/// The placeholder for no particular log directory.
const ANY: &str = "any";

/// The target assignment from a reassignment file.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Plan {
    /// The replica list of each partition, in file order.
    pub partitions: Vec<(TopicPartition, Vec<i32>)>,
    /// The target directories of replicas that name one.
    pub log_dirs: Moves,
}

/// The target log directory of each replica, keyed by broker and partition.
pub(crate) type Moves = BTreeMap<(i32, TopicPartition), String>;

impl Plan {
    /// Parses a reassignment file.
    pub(crate) fn parse(file: &JsonFile) -> Result<Self, JavaException> {
        Self::from_entries(&entries(file)?.1)
    }

    fn from_entries(entries: &[Json<'_>]) -> Result<Self, JavaException> {
        let mut plan = Self::default();
        entries.iter().try_for_each(|entry| plan.add(*entry))?;
        Ok(plan)
    }

    fn add(&mut self, entry: Json<'_>) -> Result<(), JavaException> {
        let fields = entry.object()?;
        let partition = TopicPartition::new(fields.require("topic")?.text()?, fields.require("partition")?.int()?);
        let replicas = fields.require("replicas")?.array()?.map(Json::int).collect::<Result<Vec<i32>, _>>()?;
        let dirs = match fields.get("log_dirs") {
            Some(dirs) => dirs.array()?.map(Json::text).collect::<Result<Vec<String>, _>>()?,
            None => vec![ANY.to_owned(); replicas.len()],
        };
        if dirs.len() != replicas.len() {
            let message = format!(
                "Size of replicas list {replicas:?} is different from size of log dirs list [{}] for partition {partition}",
                dirs.join(", ")
            );
            return Err(entry.error(java::TOOL_COMMAND_FAILED, message));
        }
        let chosen = replicas.iter().zip(dirs).filter(|(_, dir)| *dir != ANY);
        self.log_dirs.extend(chosen.map(|(broker, dir)| ((*broker, partition.clone()), dir)));
        self.partitions.push((partition, replicas));
        Ok(())
    }

    /// Parses a file for `--execute`, rejecting empty lists and duplicates.
    pub(crate) fn to_execute(file: &JsonFile) -> Result<Self, JavaException> {
        let (root, entries) = entries(file)?;
        let plan = Self::from_entries(&entries)?;
        let bad = |index: usize, message: String| Err(entries[index].error(java::TOOL_COMMAND_FAILED, message));
        if plan.partitions.is_empty() {
            return Err(root.error(java::TOOL_COMMAND_FAILED, "Partition reassignment list cannot be empty"));
        }
        if let Some(index) = plan.partitions.iter().position(|(_, replicas)| replicas.is_empty()) {
            return bad(index, "Partition replica list cannot be empty".to_owned());
        }
        let duplicates = duplicates(plan.partitions.iter().map(|(partition, _)| partition));
        if let Some(index) = plan.partitions.iter().rposition(|(partition, _)| duplicates.contains(partition)) {
            return bad(
                index,
                format!("Partition reassignment contains duplicate topic partitions: {}", commas(duplicates)),
            );
        }
        let repeated = plan.partitions.iter().enumerate().filter_map(|(index, (partition, replicas))| {
            let duplicates = self::duplicates(replicas);
            (!duplicates.is_empty())
                .then(|| (index, format!("{partition} contains multiple entries for {}", commas(duplicates))))
        });
        let (indexes, repeated): (Vec<usize>, Vec<String>) = repeated.unzip();
        if let Some(&index) = indexes.first() {
            let message = format!("Partition replica lists may not contain duplicate entries: {}", repeated.join(". "));
            return bad(index, message);
        }
        Ok(plan)
    }

    /// The distinct topics.
    pub(crate) fn topics(&self) -> Vec<String> {
        let topics = self.partitions.iter().map(|(partition, _)| &*partition.topic).collect::<BTreeSet<_>>();
        topics.into_iter().map(str::to_owned).collect()
    }
}

/// The top-level object of a file, and the entries of its `partitions`.
fn entries(file: &JsonFile) -> Result<(Json<'_>, Vec<Json<'_>>), JavaException> {
    let root = file.root(|error| format!("com.fasterxml.jackson.core.JsonParseException: {error}"))?;
    let object = root.object()?;
    object.check_version()?;
    let entries = object.get("partitions").map(Json::array).transpose()?;
    Ok((root, entries.into_iter().flatten().collect()))
}

/// The items that occur more than once.
pub(crate) fn duplicates<T: Ord + Copy>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let (mut seen, mut duplicates) = (BTreeSet::new(), BTreeSet::new());
    for item in items {
        if !seen.insert(item) {
            duplicates.insert(item);
        }
    }
    duplicates
}

/// Formats an assignment as a reassignment file, with Kafka's field order and the known log directories.
pub(crate) fn json(assignment: &Assignment, dirs: &Moves) -> String {
    let mut text = r#"{"version":1,"partitions":["#.to_owned();
    for (index, (partition, replicas)) in assignment.iter().enumerate() {
        let comma = if index > 0 { "," } else { "" };
        let dir = |broker: &i32| dirs.get(&(*broker, partition.clone())).map_or(ANY, String::as_str);
        let dirs: Vec<&str> = replicas.iter().map(dir).collect();
        let _ = write!(
            text,
            r#"{comma}{{"topic":{},"partition":{},"replicas":{},"log_dirs":{}}}"#,
            json!(&*partition.topic),
            partition.partition,
            json!(replicas),
            json!(dirs)
        );
    }
    text + "]}"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_names_brokers_and_directories() {
        let text =
            r#"{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[1,2],"log_dirs":["any","/d"]}]}"#;
        let plan = Plan::to_execute(&JsonFile::of(text)).unwrap();
        let partition = TopicPartition::new("t", 0);
        assert_eq!(plan.partitions, [(partition.clone(), vec![1, 2])]);
        assert_eq!(plan.log_dirs, Moves::from([((2, partition.clone()), "/d".to_owned())]));
        assert_eq!(json(&Assignment::from([(partition, vec![1, 2])]), &plan.log_dirs), text);
    }

    #[test]
    fn an_invalid_plan_is_rejected_with_kafkas_message() {
        let message = |text: &str| Plan::to_execute(&JsonFile::of(text)).unwrap_err().message;
        assert_eq!(message(r#"{"version":2}"#), "Not supported version field value 2");
        assert_eq!(message("{}"), "Partition reassignment list cannot be empty");
        assert_eq!(message(r#"{"partitions":[{"topic":"t"}]}"#), "No such field exists: `partition`");
        let one = |rest: &str| format!(r#"{{"partitions":[{{"topic":"t","partition":0,"replicas":{rest}}}]}}"#);
        assert_eq!(message(&one("[]")), "Partition replica list cannot be empty");
        assert_eq!(
            message(&one("[1,1]")),
            "Partition replica lists may not contain duplicate entries: t-0 contains multiple entries for 1"
        );
        assert_eq!(
            message(&one(r#"[1],"log_dirs":[]"#)),
            "Size of replicas list [1] is different from size of log dirs list [] for partition t-0"
        );
    }
}
