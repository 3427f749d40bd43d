//! Computes and prints an application's new offsets.

use std::collections::BTreeMap;
use std::path::Path;

use milena_cli::input::text;
use milena_cli::output::{escape, print};
use milena_client::{Consumer, Error, SeekTo, TopicPartition};
use milena_kafka_tools::jopt_simple::Options;
use milena_kafka_tools::{JavaException, ToolError, java};
use milena_operations::{ParseError, time};

use crate::consumer_groups::offsets_csv;

type Offsets = BTreeMap<TopicPartition, i64>;

/// The new offsets of the input and intermediate partitions. Nothing is committed.
pub(super) async fn plan(
    consumer: &mut Consumer,
    options: &Options,
    group: &str,
    input: &[TopicPartition],
    intermediate: &[TopicPartition],
) -> Result<Offsets, ToolError> {
    let for_group = format!("(for consumer group {})", escape(group));
    let mut offsets = Offsets::new();
    if !input.is_empty() {
        print(&format!("Following input topics offsets will be reset to {for_group}\n"));
        offsets = plan_input(consumer, options, group, input).await?;
        for (TopicPartition { topic, partition }, offset) in &offsets {
            print(&format!("Topic: {topic} Partition: {partition} Offset: {offset}\n"));
        }
    }
    if !intermediate.is_empty() {
        print(&format!("Following intermediate topics offsets will be reset to end {for_group}\n"));
        intermediate.iter().for_each(|partition| print(&format!("Topic: {}\n", partition.topic)));
        offsets.extend(look_up(consumer, intermediate, SeekTo::End).await?);
    }
    Ok(offsets)
}

async fn plan_input(
    consumer: &mut Consumer,
    options: &Options,
    group: &str,
    partitions: &[TopicPartition],
) -> Result<Offsets, ToolError> {
    let starts = look_up(consumer, partitions, SeekTo::Beginning).await?;
    let ends = look_up(consumer, partitions, SeekTo::End).await?;
    if let Some(time) = timestamp(options)? {
        let offsets = look_up(consumer, partitions, SeekTo::Time(time)).await?;
        for TopicPartition { topic, partition } in partitions.iter().filter(|name| offsets[*name] >= ends[*name]) {
            print(&format!(
                "Partition {partition} from topic {topic} is empty, without a committed record. Falling back to latest \
                 known offset.\n"
            ));
        }
        return Ok(offsets);
    }
    let mut offsets: Offsets = if let Some(offset) = options.number::<i64>("to-offset")? {
        partitions.iter().map(|partition| (partition.clone(), offset)).collect::<BTreeMap<_, _>>()
    } else if let Some(shift) = options.number::<i64>("shift-by")? {
        let current = look_up(consumer, partitions, SeekTo::Committed).await?;
        current
            .into_iter()
            .map(|(partition, offset)| (partition, offset.saturating_add(shift)))
            .collect::<BTreeMap<_, _>>()
    } else if let Some(path) = options.value("from-file")? {
        from_file(Path::new(path), group, partitions)?
    } else {
        return Ok(if options.has("to-latest") { ends } else { starts });
    };
    for (partition, offset) in &mut offsets {
        *offset = clamp(*offset, starts[partition], ends[partition]);
    }
    Ok(offsets)
}

async fn look_up(consumer: &mut Consumer, partitions: &[TopicPartition], to: SeekTo) -> Result<Offsets, Error> {
    consumer.assign(partitions.iter().cloned());
    partitions.iter().try_for_each(|partition| consumer.seek(partition, to))?;
    let mut offsets = Offsets::new();
    for partition in partitions {
        offsets.insert(partition.clone(), consumer.position(partition).await?);
    }
    Ok(offsets)
}

/// Limits an offset to the log. As in Kafka, the notice also appears for an offset that is equal to a bound.
fn clamp(offset: i64, start: i64, end: i64) -> i64 {
    let (relation, bound) = match offset {
        _ if offset >= end => ("higher than latest", end),
        _ if offset <= start => ("lower than earliest", start),
        _ => return offset,
    };
    print(&format!("New offset ({offset}) is {relation} offset. Value will be set to {bound}\n"));
    bound
}

/// The time of `--to-datetime` or `--by-duration`, in ms since the epoch.
fn timestamp(options: &Options) -> Result<Option<i64>, ToolError> {
    if let Some(text) = options.value("to-datetime")? {
        let parsed = java::datetime(text);
        return Ok(Some(parsed.map_err(|ParseError(message)| JavaException::new(java::PARSE_EXCEPTION, message))?));
    }
    let invalid =
        |_| JavaException::new("java.time.format.DateTimeParseException", "Text cannot be parsed to a Duration");
    Ok(options.value("by-duration")?.map(time::ago).transpose().map_err(invalid)?)
}

/// Reads a file that must have an offset for each of the partitions, and for no other.
fn from_file(path: &Path, group: &str, partitions: &[TopicPartition]) -> Result<Offsets, JavaException> {
    let name = text::name(path);
    let text = text::read(path)
        .map_err(|error| JavaException::new(java::IO_EXCEPTION, format!("Unable to read file {name}: {error}")))?;
    let invalid = |cause: String| JavaException::new(java::PARSE_EXCEPTION, format!("{name}: {cause}"));
    let mut offsets = Offsets::new();
    for row in offsets_csv::read(&text, Some(group)).map_err(invalid)?.into_iter().filter(|row| row.group == group) {
        if !partitions.contains(&row.partition) {
            return Err(invalid(format!("line {}: {} is not a partition of --input-topics", row.line, row.partition)));
        }
        offsets.insert(row.partition, row.offset);
    }
    match partitions.iter().find(|partition| !offsets.contains_key(partition)) {
        Some(partition) => Err(invalid(format!("no offset for {partition}"))),
        None => Ok(offsets),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_must_cover_exactly_the_input_partitions() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let partitions = [0, 1].map(|index| TopicPartition::new("t", index));
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            from_file(file.path(), "app", &partitions).map(|offsets| Vec::from_iter(offsets.into_values()))
        };
        assert_eq!(read("\u{feff}t,1,7\r\nt,0,5\r\n\r\n"), Ok(vec![5, 7]));
        assert!(read("t,0,5\n").unwrap_err().message.ends_with(": no offset for t-1"));
        let other = read("t,0,5\nu,0,1\n").unwrap_err().message;
        assert!(other.ends_with(": line 2: u-0 is not a partition of --input-topics"), "{other}");
    }
}
