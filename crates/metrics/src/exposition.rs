//! The Prometheus text format, version 0.0.4.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::time::Instant;

use crate::{Distribution, Window};

/// The media type of the format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The quantiles of Kafka's histograms, as the JMX exporter spells them.
const QUANTILES: [(&str, f64); 6] =
    [("0.50", 0.5), ("0.75", 0.75), ("0.95", 0.95), ("0.98", 0.98), ("0.99", 0.99), ("0.999", 0.999)];

/// Encoded labels, each followed by a comma.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Labels(String);

impl Labels {
    /// One label. The name must be valid, and the value can be any text.
    pub fn new(name: &str, value: impl Display) -> Self {
        Self::default().with(name, value)
    }

    /// These labels and one more.
    #[must_use]
    pub fn with(&self, name: &str, value: impl Display) -> Self {
        self.with_text(name, &value.to_string())
    }

    fn with_text(&self, name: &str, value: &str) -> Self {
        let mut text = String::with_capacity(self.0.len() + name.len() + value.len() + 4);
        text.extend([&self.0, name, "=\""]);
        for c in value.chars() {
            match c {
                '\\' | '"' | '\n' => text.extend(c.escape_default()),
                _ => text.push(c),
            }
        }
        Self(text + "\",")
    }

    /// The encoded size, in bytes.
    pub fn size(&self) -> usize {
        self.0.len()
    }
}

/// One scrape. It keeps the samples of each metric together, in whichever order they are written.
pub struct Exposition {
    families: BTreeMap<String, String>,
    /// Labels that all following samples get.
    pub common: Labels,
    /// The time of the scrape.
    pub now: Instant,
}

impl Exposition {
    /// An empty scrape.
    pub fn new(now: Instant) -> Self {
        Self { families: BTreeMap::new(), common: Labels::default(), now }
    }

    /// A metric that can rise and fall.
    pub fn gauge<'e>(&'e mut self, name: &'e str, help: &str) -> Family<'e> {
        self.family("gauge", name, help)
    }

    /// A metric that only rises while the node runs.
    pub fn counter<'e>(&'e mut self, name: &'e str, help: &str) -> Family<'e> {
        self.family("counter", name, help)
    }

    /// Writes a histogram in seconds, with a bucket for each doubling from 16 µs to 34 s.
    pub fn histogram(&mut self, name: &str, help: &str, labels: &Labels, values: &Distribution) {
        let mut family = self.family("histogram", name, help);
        for micros in (4..=25).map(|power| 1_u64 << power) {
            family.line("_bucket", &labels.with("le", micros as f64 / 1e6), &values.count_below(micros));
        }
        family.line("_bucket", &labels.with("le", "+Inf"), &values.count());
        family.line("_sum", labels, &values.total().as_secs_f64());
        family.line("_count", labels, &values.count());
    }

    /// Writes a summary in ms, with the quantiles of the events in `window`.
    pub fn summary(
        &mut self,
        name: &str,
        help: &str,
        labels: &Labels,
        values: &Distribution,
        window: &mut Window<Distribution>,
    ) {
        let earlier = window.advance(self.now, values);
        let mut family = self.family("summary", name, help);
        for (label, quantile) in QUANTILES {
            family.sample(&labels.with("quantile", label), values.quantile_ms(earlier, quantile));
        }
        family.line("_sum", labels, &(values.total().as_micros() as f64 / 1e3));
        family.line("_count", labels, &values.count());
    }

    fn family<'e>(&'e mut self, kind: &str, name: &'e str, help: &str) -> Family<'e> {
        let head = || format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        Family { name, common: &self.common, text: self.families.entry(name.to_owned()).or_insert_with(head) }
    }

    /// Repeats each metric under the other names that `aliases` returns for it.
    pub fn add_aliases(&mut self, aliases: fn(&str) -> Vec<String>) {
        let mut copies = Vec::new();
        for (name, text) in &self.families {
            for alias in aliases(name) {
                let mut copy = String::new();
                for line in text.split_inclusive('\n') {
                    let start = if line.starts_with('#') { "# HELP ".len() } else { 0 };
                    copy.extend([&line[..start], &alias, &line[start + name.len()..]]);
                }
                copies.push((alias, copy));
            }
        }
        self.families.extend(copies);
    }

    /// The text, ordered by name.
    pub fn finish(self) -> String {
        let mut text = String::with_capacity(self.families.values().map(String::len).sum());
        text.extend(self.families.into_values());
        text
    }
}

/// The samples of one metric. Values must display as numbers.
pub struct Family<'e> {
    name: &'e str,
    common: &'e Labels,
    text: &'e mut String,
}

impl Family<'_> {
    /// Writes a sample without labels.
    pub fn value(&mut self, value: impl Display) {
        self.line("", &Labels::default(), &value);
    }

    /// Writes a sample. Its labels must differ from those of the others.
    pub fn sample(&mut self, labels: &Labels, value: impl Display) {
        self.line("", labels, &value);
    }

    /// Writes many samples, faster than [`sample`](Self::sample). Each must have labels.
    pub fn integers<'l>(&mut self, samples: impl Iterator<Item = (&'l Labels, i64)>) {
        let start = [self.name, "{", &self.common.0].concat();
        for (labels, value) in samples {
            self.text.push_str(&start);
            self.text.push_str(labels.0.strip_suffix(',').expect("the sample has labels"));
            self.text.push_str("} ");
            // Most values of a partition are flags and replica counts.
            match value {
                0..10 => self.text.push(char::from(b'0' + value as u8)),
                _ => write!(self.text, "{value}").expect("writing to a string cannot fail"),
            }
            self.text.push('\n');
        }
    }

    fn line(&mut self, suffix: &str, labels: &Labels, value: &dyn Display) {
        self.text.extend([self.name, suffix, "{", &self.common.0, &labels.0]);
        // Without labels, this removes the brace.
        if self.text.pop() == Some(',') {
            self.text.push('}');
        }
        writeln!(self.text, " {value}").expect("writing to a string cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_changes_only_the_name() {
        let mut out = Exposition::new(Instant::now());
        out.gauge("a", "a").sample(&Labels::new("a", "\na"), 1);
        out.add_aliases(|name| vec![format!("{name}b")]);
        let text = |name| format!("# HELP {name} a\n# TYPE {name} gauge\n{name}{{a=\"\\na\"}} 1\n");
        assert_eq!(out.finish(), text("a") + &text("ab"));
    }

    #[test]
    fn samples_are_grouped_and_a_label_cannot_forge_one() {
        let mut out = Exposition::new(Instant::now());
        out.gauge("b", "B.").value(1);
        out.counter("a", "A.").sample(&Labels::new("x", "\\\"} 1\né'"), 0.5);
        out.common = Labels::new("node", 2);
        out.gauge("b", "B.").sample(&Labels::new("x", 3), -4);
        let expected = r#"# HELP a A.
# TYPE a counter
a{x="\\\"} 1\né'"} 0.5
# HELP b B.
# TYPE b gauge
b 1
b{node="2",x="3"} -4
"#;
        assert_eq!(out.finish(), expected);
    }
}
