//! `meta.properties`: the cluster, node and directory ids of a log directory, in Java's properties format.

use std::path::Path;

use jiff::Timestamp;
use milena_config::properties;
use milena_types::BrokerId;

use crate::error::Result;
use crate::text::bad;

/// The content of a `meta.properties` file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MetaProperties {
    /// 1; 0 for files of clusters before KRaft.
    pub version: i32,
    /// Required in version 1.
    pub cluster_id: Option<String>,
    /// Required in version 1.
    pub node_id: Option<BrokerId>,
    /// Base64url text of the directory's id; older files have none.
    pub directory_id: Option<String>,
}

impl MetaProperties {
    /// Parses the file's bytes. `path` is used in errors.
    ///
    /// # Errors
    /// [`LogError::BadFile`](crate::LogError::BadFile): an unknown version, an invalid number, or a missing cluster or
    /// node id in version 1.
    pub fn parse(path: &Path, bytes: &[u8]) -> Result<MetaProperties> {
        let text = properties::decode(bytes).map_err(|error| bad(path, error.to_string()))?;
        let pairs = properties::parse(&text).map_err(|error| bad(path, error.to_string()))?;

        // As in Java's `Properties`, the last of several values counts.
        let get = |name: &str| pairs.iter().rfind(|pair| pair.name == name).map(|pair| pair.value.trim().to_owned());
        let number = |name: &str| {
            let parse =
                |text: String| text.parse::<i32>().map_err(|_| bad(path, format!("{name} is `{text}`, not a number")));
            get(name).map(parse).transpose()
        };

        let version = number("version")?.unwrap_or(0);
        let node_id = match version {
            0 => number("broker.id")?.map(BrokerId),
            1 => number("node.id")?.map(BrokerId),
            _ => return Err(bad(path, format!("unknown version {version}"))),
        };

        let found =
            MetaProperties { version, cluster_id: get("cluster.id"), node_id, directory_id: get("directory.id") };
        match (version, &found.cluster_id, found.node_id) {
            (1, None, _) => Err(bad(path, "cluster.id is missing")),
            (1, _, None) => Err(bad(path, "node.id is missing")),
            _ => Ok(found),
        }
    }

    /// The file's text as Kafka writes it: two comment lines, the second with the time (`now_ms`, ms since 1970),
    /// then the keys in the order of its hash table.
    pub fn format(&self, now_ms: i64) -> String {
        let node_key = if self.version == 0 { "broker.id" } else { "node.id" };
        let pairs = [
            (node_key, self.node_id.map(|id| id.to_string())),
            ("directory.id", self.directory_id.clone()),
            ("version", Some(self.version.to_string())),
            ("cluster.id", self.cluster_id.clone()),
        ];

        let mut text = format!("#\n#{}\n", java_date(now_ms));
        for (key, value) in pairs {
            if let Some(value) = value {
                text.push_str(&format!("{key}={}\n", escape(&value)));
            }
        }
        text
    }
}

/// Escapes a value for Java's properties format. A space needs a backslash only at the start.
fn escape(value: &str) -> String {
    let mut out = String::new();
    for (at, char) in value.chars().enumerate() {
        match char {
            ' ' if at > 0 => out.push(' '),
            ' ' | '=' | ':' | '#' | '!' | '\\' => out.extend(['\\', char]),
            '\t' => out.push_str("\\t"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\u{c}' => out.push_str("\\f"),
            ' '..='~' => out.push(char),
            other => {
                let mut units = [0; 2];
                for unit in other.encode_utf16(&mut units) {
                    out.push_str(&format!("\\u{unit:04X}"));
                }
            }
        }
    }
    out
}

/// A moment as Java's `Date` prints it in UTC: `Mon Nov 30 19:53:30 UTC 2026`.
fn java_date(ms: i64) -> String {
    // The date is only a comment, so a clock beyond the year 9999 is no error.
    Timestamp::from_millisecond(ms).unwrap_or_default().strftime("%a %b %d %H:%M:%S UTC %Y").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<MetaProperties> {
        MetaProperties::parse(Path::new("meta.properties"), text.as_bytes())
    }

    #[test]
    fn the_text_is_kafkas_byte_for_byte() {
        let text = "#\n#Mon Nov 30 19:53:30 UTC 2026\nnode.id=1\ndirectory.id=VUK78uoJyllVz-GqkcCBCA\nversion=1\ncluster.id=MkU3OEVBNTcwNTJENDM2Qg\n";
        let meta = parsed(text).unwrap();
        assert_eq!(meta.directory_id.as_deref(), Some("VUK78uoJyllVz-GqkcCBCA"));
        assert_eq!(meta.format(1_796_068_410_999), text);
    }

    #[test]
    fn javas_escapes_separators_and_continued_lines_are_read() {
        let text = "! note\n node.id : 7\nversion 1\ncluster.id=a\\=b\\u0041\\\n   c\n";
        let meta = parsed(text).unwrap();
        assert_eq!((meta.node_id, meta.cluster_id.as_deref()), (Some(BrokerId(7)), Some("a=bAc")));
        assert_eq!(parsed(&meta.format(0)).unwrap(), meta);
    }

    #[test]
    fn version_0_has_a_broker_id_and_nothing_is_mandatory() {
        let expected = MetaProperties { node_id: Some(BrokerId(3)), ..MetaProperties::default() };
        assert_eq!(parsed("broker.id=3\n").unwrap(), expected);
        assert_eq!(parsed("").unwrap(), MetaProperties::default());
        for text in ["version=2", "version=x", "version=1\nnode.id=1", "version=1\ncluster.id=a"] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }

    #[test]
    fn dates_are_right_around_leap_days() {
        assert_eq!(java_date(0), "Thu Jan 01 00:00:00 UTC 1970");
        assert_eq!(java_date(1_709_164_800_000), "Thu Feb 29 00:00:00 UTC 2024");
        assert_eq!(java_date(951_868_799_000), "Tue Feb 29 23:59:59 UTC 2000");
        assert_eq!(java_date(-1), "Wed Dec 31 23:59:59 UTC 1969");
    }
}
