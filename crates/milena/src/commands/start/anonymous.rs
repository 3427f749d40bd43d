//! Removes the series that name topics, groups, users or clients from a scrape.

/// The labels whose values Milena or the node's settings choose. Any other label may have a name that ACLs hide.
const PUBLIC_LABELS: &[&str] = &[
    "address",
    "condition",
    "current_state",
    "delayedOperation",
    "direction",
    "error",
    "follower",
    "id",
    "kind",
    "le",
    "listener",
    "logDirectory",
    "node",
    "outcome",
    "path",
    "protocol",
    "quantile",
    "reactor",
    "request",
    "state",
    "status",
    "symptom",
    "version",
];
/// Kafka's name for a broker's own fetchers.
const REPLICA_CLIENT: (&str, &str) = ("clientId", "Replica");
const NOTE: &str = "# Series that name topics, groups, users or clients are omitted. To get them, set \
                    milena.metrics.listener to an address.\n";

/// The series of `scrape` that have only public labels.
pub(super) fn filter(scrape: &str) -> String {
    let mut kept = NOTE.to_owned();
    // A metric's comments wait for its first sample, because clients choose the names of the metrics that they push.
    let mut comments = String::new();
    for line in scrape.split_inclusive('\n') {
        if line.starts_with("# HELP") {
            comments.clear();
        }
        if line.starts_with('#') {
            comments.push_str(line);
        } else if is_public(line) {
            kept.extend([&comments, line]);
            comments.clear();
        }
    }
    kept
}

/// A value with a quote before a comma is split wrongly. That can only omit its series, because each real label still
/// begins a part.
fn is_public(sample: &str) -> bool {
    let Some((_, rest)) = sample.split_once('{') else { return true };
    let Some((labels, _)) = rest.rsplit_once("\"}") else { return false };
    labels.split("\",").all(|label| {
        label.split_once("=\"").is_some_and(|pair| PUBLIC_LABELS.contains(&pair.0) || pair == REPLICA_CLIENT)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use milena_metrics::{Exposition, Labels};

    use super::*;

    #[test]
    fn a_series_stays_only_if_all_its_labels_are_known() {
        let mut out = Exposition::new(Instant::now());
        let listener = Labels::new("listener", "L");
        out.gauge("a_pushed", "A.").sample(&Labels::new("client_id", "c"), 1);
        let mut family = out.gauge("b", "B.");
        family.sample(&Labels::new("topic", "t"), 2);
        family.value(3);
        family.sample(&listener.with("clientId", "Replica"), 4);
        family.sample(&listener.with("clientId", "Replica\",node=\"1"), 5);
        family.sample(&listener.with("not_invented_yet", "x"), 6);
        family.sample(&Labels::new("logDirectory", "/a\"} 1\\").with("user", "u"), 7);

        let expected = "# HELP b B.\n# TYPE b gauge\nb 3\nb{listener=\"L\",clientId=\"Replica\"} 4\n";
        assert_eq!(filter(&out.finish()), [NOTE, expected].concat());
    }
}
