//! `KAFKA_*` environment variables as configuration, mapped as the apache/kafka image maps them.

use crate::properties::{self, Property};
use crate::value::java_trim;

/// `KAFKA_*` variables that are not configuration keys. The image and Kafka's scripts use them for other purposes.
const NOT_CONFIGURATION: [&str; 17] = [
    "KAFKA_CLUSTER_ID",
    "KAFKA_DEBUG",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_HEAP_OPTS",
    "KAFKA_HOME",
    "KAFKA_JMX_HOSTNAME",
    "KAFKA_JMX_OPTS",
    "KAFKA_JMX_PORT",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_LOG4J_LOGGERS",
    "KAFKA_LOG4J_OPTS",
    "KAFKA_LOG4J_ROOT_LOGLEVEL",
    "KAFKA_MODE",
    "KAFKA_OPTS",
    "KAFKA_TOOLS_LOG4J_LOGLEVEL",
    "KAFKA_TOOLS_LOG4J_OPTS",
    "KAFKA_VERSION",
];

/// The configuration key that an environment variable sets, if any.
///
/// The part after `KAFKA_` is lowercased. Then `___` becomes `-`, `__` becomes `_`, and `_` becomes `.`.
pub fn configuration_name(variable: &str) -> Option<String> {
    let rest = variable.strip_prefix("KAFKA_").filter(|rest| !rest.is_empty())?;
    if NOT_CONFIGURATION.contains(&variable) {
        return None;
    }
    Some(rest.to_lowercase().replace("___", "-").replace("__", "\0").replace('_', ".").replace('\0', "_"))
}

/// A variable's value as Kafka reads it from the properties file to which the image writes it: escapes are resolved, and the
/// value ends with its line. Further lines are returned as properties.
///
/// A value that Kafka would reject or cut short by mistake is kept whole: one with a malformed escape, one that starts on its
/// second line, and a list with one entry per line.
pub(crate) fn parse_value(text: &str) -> (String, Vec<Property>) {
    let mut lines = properties::parse(&format!("name={text}")).unwrap_or_default().into_iter();
    let Some(first) = lines.next() else { return (text.to_owned(), Vec::new()) };
    let further: Vec<Property> = lines.collect();
    let start = java_trim(&first.value);
    match further.first() {
        Some(next) if start.is_empty() || start.ends_with(',') || next.name.starts_with(',') => {
            (text.to_owned(), Vec::new())
        }
        _ => (first.value, further),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn underscores_map_as_in_the_image() {
        let name = |v: &str| configuration_name(v).unwrap();
        assert_eq!(name("KAFKA_LOG_DIRS"), "log.dirs");
        assert_eq!(name("KAFKA_FOO__BAR"), "foo_bar");
        assert_eq!(name("KAFKA_FOO___BAR_BAZ"), "foo-bar.baz");
        assert_eq!(name("KAFKA_FOO____BAR"), "foo-.bar");
    }

    #[test]
    fn variables_of_the_image_and_of_others_set_nothing() {
        for variable in ["KAFKA_HEAP_OPTS", "KAFKA_CLUSTER_ID", "CLUSTER_ID", "PATH", "KAFKA_", "kafka_log_dirs"] {
            assert_eq!(configuration_name(variable), None, "{variable}");
        }
    }
}
