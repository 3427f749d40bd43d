//! YAML output.

use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_saphyr::{DoubleQuoted, LitStr};

use super::{escape, needs_escape};

/// The value as a YAML document, with each scalar on one line.
pub(crate) fn yaml(value: &Value) -> String {
    document(&Quoted { value, has_blocks: false })
}

/// As `yaml`, for a file that people edit: text of several lines keeps them.
pub fn yaml_file(value: &Value) -> String {
    document(&Quoted { value, has_blocks: true })
}

fn document(value: &Quoted<'_>) -> String {
    let options = serde_saphyr::ser_options! { compact_list_indent: false, prefer_block_scalars: false };
    let text = serde_saphyr::to_string_with_options(value, options).expect("every JSON value is valid YAML");
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if is_direction_control(c) && out.ends_with("\\t") {
            out.truncate(out.len() - 2);
            out += &escape(&c.to_string());
        } else {
            out.push(c);
        }
    }
    out
}

fn is_direction_control(c: char) -> bool {
    needs_escape(c) && !c.is_control() && !matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}'..)
}

/// The library writes direction controls unescaped, and cannot be asked to quote a key. A tab before each one forces the
/// quotes, and [`document`] replaces both with the escape.
fn marked(text: &str) -> String {
    text.chars().flat_map(|c| is_direction_control(c).then_some('\t').into_iter().chain([c])).collect()
}

/// Double-quotes every string that is not a simple name or path, whichever YAML version reads it.
struct Quoted<'v> {
    value: &'v Value,
    has_blocks: bool,
}

impl Serialize for Quoted<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let child = |value| Quoted { value, has_blocks: self.has_blocks };
        match self.value {
            Value::String(text) if self.has_blocks && is_block(text) => LitStr(text).serialize(serializer),
            Value::String(text) if !is_simple(text) => DoubleQuoted(&marked(text)).serialize(serializer),
            Value::Array(items) => serializer.collect_seq(items.iter().map(child)),
            Value::Object(fields) => {
                serializer.collect_map(fields.iter().map(|(name, value)| (marked(name), child(value))))
            }
            other => other.serialize(serializer),
        }
    }
}

/// Whether the text is whole lines that need no escapes, and no indicators for leading or trailing blanks.
fn is_block(text: &str) -> bool {
    text.len() > 1 && text.strip_suffix('\n') == Some(text.trim()) && text.split('\n').all(|line| escape(line) == line)
}

/// The library quotes the simple names that YAML reserves, such as `yes` and `null`.
fn is_simple(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic() || matches!(c, '_' | '/'))
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '/'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use yaml_rust2::YamlLoader;

    use super::*;
    use crate::output::escape_except_layout;

    #[test]
    fn ambiguous_strings_are_quoted() {
        let value = json!([{ "name": "a.b-c", "n": 1, "nested": { "x": [1, "no", "1.5", ""], "y": [] } }, "z: \n", {}]);
        let expected = "- name: a.b-c\n  \"n\": 1\n  nested:\n    x:\n      - 1\n      - \"no\"\n      - \"1.5\"\n      - \"\"\n    \
            \"y\": []\n- \"z: \\n\"\n- {}\n";
        assert_eq!(yaml(&value), expected);
        assert_eq!(yaml(&json!([])), "[]\n");
    }

    #[test]
    fn another_parser_reads_every_string_back() {
        let ordinary = ["yes", "1e3", "~", ": #", "- a", "null", "0x1F", "12:30", " a ", "\\u001b", "\"'", "注文 😀"];
        let controls = ('\0'..='\u{a0}').chain("\u{2028}\u{2029}\u{202e}\u{feff}\u{ffff}".chars());
        for text in ordinary.map(str::to_owned).into_iter().chain(controls.map(|c| format!("a\\{c} b"))) {
            let document = yaml(&json!([{ "value": text }]));
            let printed = escape_except_layout(&document);
            assert_eq!(printed.lines().count(), 1, "{printed}");
            assert_eq!(YamlLoader::load_from_str(&printed).unwrap()[0][0]["value"].as_str(), Some(&*text), "{printed}");
        }
    }
}
