//! Recognizes a dead letter by the headers that name its source.

use milena_records::Headers;

use crate::numbers::NumberType;

/// Limits the texts that are taken from headers. A topic's name is shorter.
const MAX_TEXT_BYTES: usize = 300;

/// The headers of one kind of writer.
struct Convention {
    /// Precedes `topic`, `partition` and `offset`.
    source: &'static str,
    /// Follows `source` in the header that names the consumer.
    group: Option<&'static str>,
    cause: &'static str,
    /// The prefixes of its other headers.
    others: &'static [&'static str],
}

const SHARE_GROUP: &str = "__dlq.errors.";
const SPRING: &[&str] = &["kafka_dlt-", "kafka_original-", "kafka_exception-", "kafka_key-exception-", "retry_topic-"];

/// Kafka Connect (KIP-298), Kafka Streams (KIP-1034), share groups (KIP-1191), Spring Kafka with and without retry topics,
/// and Spring Cloud Stream.
static CONVENTIONS: [Convention; 6] = [
    Convention {
        source: "__connect.errors.",
        group: Some("connector.name"),
        cause: "__connect.errors.exception.message",
        others: &[],
    },
    Convention { source: "__streams.errors.", group: None, cause: "__streams.errors.message", others: &[] },
    Convention { source: SHARE_GROUP, group: Some("group"), cause: "__dlq.errors.message", others: &[] },
    Convention { source: "kafka_original-", group: None, cause: "kafka_exception-message", others: SPRING },
    Convention {
        source: "kafka_dlt-original-",
        group: Some("consumer-group"),
        cause: "kafka_dlt-exception-message",
        others: SPRING,
    },
    Convention { source: "x-original-", group: None, cause: "x-exception-message", others: &["x-exception-"] },
];

/// The source of a dead letter, and why it failed.
pub struct DeadLetter {
    convention: &'static Convention,
    /// The source's topic.
    pub topic: String,
    /// The source's partition.
    pub partition: Option<i32>,
    /// The source's offset.
    pub offset: Option<i64>,
    /// The group or the connector in which it failed.
    pub(super) group: Option<String>,
    /// The message of the failure, or an empty text.
    pub cause: String,
}

impl DeadLetter {
    /// A record that has failed repeatedly has several sets of headers, and the last one counts.
    pub fn of(headers: Headers<'_>) -> Option<Self> {
        let is_named =
            |key: &[u8], prefix: &str, name: &str| key.strip_prefix(prefix.as_bytes()) == Some(name.as_bytes());
        let found =
            headers.iter().filter_map(|header| CONVENTIONS.iter().find(|it| is_named(header.key, it.source, "topic")));
        let convention = found.last()?;
        // Each of Spring's retry topics can add a set, and the first names the main topic.
        let is_retried = convention.others == SPRING && headers.iter().any(|it| it.key == b"retry_topic-attempts");
        let source = |name: &str| {
            let mut all = headers.iter().filter(|it| is_named(it.key, convention.source, name));
            if is_retried { all.next()?.value } else { all.last()?.value }
        };
        let cause = headers.iter().filter(|it| it.key == convention.cause.as_bytes()).last().and_then(|it| it.value);
        Some(Self {
            convention,
            topic: source("topic").filter(|name| !name.is_empty()).map(text)?,
            partition: source("partition").and_then(number).and_then(|index| index.try_into().ok()),
            offset: source("offset").and_then(number),
            group: convention.group.and_then(source).map(text),
            cause: cause.map(text).unwrap_or_default(),
        })
    }

    /// Whether a header describes the failure, and so was not part of the record.
    pub fn has_added(&self, name: &str) -> bool {
        // Applications have headers such as `x-original-url`.
        if let Some(rest) = name.strip_prefix("x-original-")
            && !["topic", "partition", "offset", "timestamp", "timestamp-type"].contains(&rest)
        {
            return false;
        }
        self.convention.others.iter().chain([&self.convention.source]).any(|prefix| name.starts_with(prefix))
    }

    /// A share group leaves out the record's headers, and by default its key and value.
    pub fn is_partial(&self) -> bool {
        self.convention.source == SHARE_GROUP
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_TEXT_BYTES)]).into_owned()
}

/// Spring writes binary numbers, and Kafka writes digits.
fn number(bytes: &[u8]) -> Option<i64> {
    let digits = NumberType::guess(bytes).map_or_else(|| text(bytes), |(_, digits)| digits);
    digits.parse().ok().filter(|number| *number >= 0)
}
