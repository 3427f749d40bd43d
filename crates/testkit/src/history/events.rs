//! The events that clients observed. `compat/README.md` describes the lines that they print.

use anyhow::{Context, Result, bail};

/// The value of a record, which is unique in its topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    /// The client that sent it.
    pub producer: String,
    /// 0 outside a transaction.
    pub transaction: u64,
    /// Increases in the order in which the producer sent its records.
    pub sequence: u64,
}

impl RecordId {
    /// Parses `PRODUCER:TRANSACTION:SEQUENCE`.
    pub fn parse(text: &str) -> Result<Self> {
        let [producer, transaction, sequence] = text.split(':').collect::<Vec<_>>()[..] else {
            bail!("no client wrote the value {text:?}");
        };
        Ok(Self { producer: producer.to_owned(), transaction: transaction.parse()?, sequence: sequence.parse()? })
    }
}

impl std::fmt::Display for RecordId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}:{}", self.producer, self.transaction, self.sequence)
    }
}

/// A partition and an offset in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The index of the partition.
    pub partition: usize,
    /// The offset.
    pub offset: i64,
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "offset {} of partition {}", self.offset, self.partition)
    }
}

/// An observation of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A record was sent in a transaction, whose commit acknowledges it.
    Send(RecordId),
    /// A write was acknowledged.
    Ack(Position, RecordId),
    /// A write to this partition was acknowledged without an offset. librdkafka does so when a batch timed out and a
    /// later one of the same producer succeeded.
    ImplicitAck(usize, RecordId),
    /// The producer sends an unacknowledged record again in a new epoch, so no broker can tell that it is a duplicate.
    Renumber(RecordId),
    /// A write failed with this error, which says that it was not written.
    Reject(RecordId, String),
    /// A `read_committed` consumer received a record.
    Read(Position, RecordId),
    /// The client's transaction with this number was committed. One without a commit event was aborted.
    CommitTransaction(u64),
    /// A commit ended with an error that leaves its outcome open.
    UnknownCommit(u64),
    /// The client's group has committed an offset.
    CommitOffset(Position),
    /// The coordinator returned the group's committed offset, -1 for none.
    FetchOffset(Position),
    /// An error reached the application.
    Error(String),
    /// A producer has stopped, and all its writes have completed.
    Done,
}

/// An event of one producer or consumer. A client's events are in the order in which it observed them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The name of the client.
    pub client: String,
    /// Its observation.
    pub event: Event,
}

impl Entry {
    /// Parses a line that starts with the name of the client.
    pub fn parse(line: &str) -> Result<Self> {
        let (client, event) = line.split_once(' ').with_context(|| format!("no event in {line:?}"))?;
        Ok(Self { client: client.to_owned(), event: parse_event(event).with_context(|| format!("{line:?}"))? })
    }
}

fn parse_event(text: &str) -> Result<Event> {
    let position =
        |partition: &str, offset: &str| anyhow::Ok(Position { partition: partition.parse()?, offset: offset.parse()? });
    Ok(match text.split(' ').collect::<Vec<_>>()[..] {
        ["ack", partition, "None", value] => Event::ImplicitAck(partition.parse()?, RecordId::parse(value)?),
        ["ack", partition, offset, value] => Event::Ack(position(partition, offset)?, RecordId::parse(value)?),
        ["read", partition, offset, value] => Event::Read(position(partition, offset)?, RecordId::parse(value)?),
        ["renumber", value] => Event::Renumber(RecordId::parse(value)?),
        ["send", value] => Event::Send(RecordId::parse(value)?),
        ["reject", value, ref words @ ..] => Event::Reject(RecordId::parse(value)?, words.join(" ")),
        ["unknown-commit", number] => Event::UnknownCommit(number.parse()?),
        ["commit-transaction", number] => Event::CommitTransaction(number.parse()?),
        ["commit-offset", partition, offset] => Event::CommitOffset(position(partition, offset)?),
        ["fetch-offset", partition, offset] => Event::FetchOffset(position(partition, offset)?),
        ["error", ref words @ ..] => Event::Error(words.join(" ")),
        ["done"] => Event::Done,
        _ => bail!("unknown event"),
    })
}
