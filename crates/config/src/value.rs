//! Converts between text and typed values, like Kafka's ConfigDef. Validation is in `validator`.

use std::fmt;
use std::time::Duration;

use milena_types::BrokerId;

use crate::error::ConfigError;

/// The type of a configuration's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ConfigType {
    /// `true` or `false`.
    Boolean,
    /// A string.
    String,
    /// A 32-bit integer.
    Int,
    /// A 16-bit integer.
    Short,
    /// A 64-bit integer.
    Long,
    /// 64-bit floating point.
    Double,
    /// Comma-separated strings.
    List,
    /// The name of a Java class.
    Class,
    /// A string that is never displayed.
    Password,
}

impl ConfigType {
    /// Code in DescribeConfigs responses, version 3 and later.
    pub fn code(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::String => 2,
            Self::Int => 3,
            Self::Short => 4,
            Self::Long => 5,
            Self::Double => 6,
            Self::List => 7,
            Self::Class => 8,
            Self::Password => 9,
        }
    }

    /// Kafka's name of the type: `INT`, `LIST`, ….
    pub fn name(self) -> &'static str {
        match self {
            Self::Boolean => "BOOLEAN",
            Self::String => "STRING",
            Self::Int => "INT",
            Self::Short => "SHORT",
            Self::Long => "LONG",
            Self::Double => "DOUBLE",
            Self::List => "LIST",
            Self::Class => "CLASS",
            Self::Password => "PASSWORD",
        }
    }

    pub(crate) fn from_name(name: &str) -> Self {
        const ALL: [ConfigType; 9] = [
            ConfigType::Boolean,
            ConfigType::String,
            ConfigType::Int,
            ConfigType::Short,
            ConfigType::Long,
            ConfigType::Double,
            ConfigType::List,
            ConfigType::Class,
            ConfigType::Password,
        ];
        ALL.into_iter().find(|t| t.name() == name).unwrap_or_else(|| panic!("unknown type {name} in a table"))
    }
}

/// A parsed configuration value.
#[derive(Clone, PartialEq)]
pub enum Value {
    /// Not set and without default.
    Null,
    /// BOOLEAN.
    Boolean(bool),
    /// INT.
    Int(i32),
    /// SHORT.
    Short(i16),
    /// LONG.
    Long(i64),
    /// DOUBLE.
    Double(f64),
    /// STRING and CLASS.
    String(String),
    /// LIST.
    List(Vec<String>),
    /// PASSWORD; never printed.
    Password(String),
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password(_) => f.write_str("[hidden]"),
            other => write!(f, "{}", other.text().unwrap_or_else(|| "null".to_owned())),
        }
    }
}

impl Value {
    /// Parses `text` as a value of `kind`, after trimming.
    ///
    /// # Errors
    /// Kafka's message, with `name` and `text`, if the text is not a valid value of that type.
    pub fn parse(name: &str, kind: ConfigType, text: &str) -> Result<Self, ConfigError> {
        let trimmed = java_trim(text);
        let not_a_number = || ConfigError::invalid(name, text, format!("Not a number of type {}", kind.name()));
        match kind {
            ConfigType::Boolean if trimmed.eq_ignore_ascii_case("true") => Ok(Self::Boolean(true)),
            ConfigType::Boolean if trimmed.eq_ignore_ascii_case("false") => Ok(Self::Boolean(false)),
            ConfigType::Boolean => Err(ConfigError::invalid(name, text, "Expected value to be either true or false")),
            ConfigType::Int => trimmed.parse().map(Self::Int).map_err(|_| not_a_number()),
            ConfigType::Short => trimmed.parse().map(Self::Short).map_err(|_| not_a_number()),
            ConfigType::Long => trimmed.parse().map(Self::Long).map_err(|_| not_a_number()),
            ConfigType::Double => parse_double(trimmed).map(Self::Double).ok_or_else(not_a_number),
            ConfigType::String | ConfigType::Class => Ok(Self::String(trimmed.to_owned())),
            ConfigType::List => Ok(Self::List(parse_list(trimmed))),
            ConfigType::Password => Ok(Self::Password(trimmed.to_owned())),
        }
    }

    /// Kafka's text of the value: lists joined with commas, doubles as Java prints them; `None` for null
    /// and for passwords.
    pub fn text(&self) -> Option<String> {
        match self {
            Self::Null | Self::Password(_) => None,
            Self::Boolean(v) => Some(v.to_string()),
            Self::Int(v) => Some(v.to_string()),
            Self::Short(v) => Some(v.to_string()),
            Self::Long(v) => Some(v.to_string()),
            Self::Double(v) => Some(double_text(*v)),
            Self::String(v) => Some(v.clone()),
            Self::List(v) => Some(v.join(",")),
        }
    }

    /// The number of an INT, SHORT or LONG.
    pub fn integer(&self) -> Option<i64> {
        match self {
            Self::Int(v) => Some(i64::from(*v)),
            Self::Short(v) => Some(i64::from(*v)),
            Self::Long(v) => Some(*v),
            _ => None,
        }
    }

    /// Formats the value for an error message.
    pub(crate) fn shown(&self) -> String {
        match self {
            Self::Null => "null".to_owned(),
            Self::Password(_) => "[hidden]".to_owned(),
            Self::List(v) => format!("[{}]", v.join(", ")),
            other => other.text().unwrap_or_default(),
        }
    }

    /// A number of any type as `f64`, for ranges.
    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Self::Int(v) => Some(f64::from(*v)),
            Self::Short(v) => Some(f64::from(*v)),
            // Limits are far below 2^53, so rounding a large value cannot move it across one.
            Self::Long(v) => Some(*v as f64),
            Self::Double(v) => Some(*v),
            _ => None,
        }
    }
}

/// Java's `String.trim`, which strips characters up to U+0020.
pub(crate) fn java_trim(text: &str) -> &str {
    text.trim_matches(|c: char| c <= ' ')
}

/// Splits at commas and trims the entries. An empty string is an empty list.
pub fn parse_list(text: &str) -> Vec<String> {
    let text = java_trim(text);
    if text.is_empty() {
        return Vec::new();
    }
    text.split(',').map(|part| java_trim(part).to_owned()).collect()
}

/// The entries of a `key:value,key:value` text. Unlike a list, it may end in commas.
pub(crate) fn parse_map_entries(text: &str) -> Vec<String> {
    parse_list(text.trim_end_matches(|c: char| c <= ' ' || c == ','))
}

fn parse_double(text: &str) -> Option<f64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if unsigned == "NaN" || unsigned == "Infinity" {
        return text.parse().ok();
    }
    if !unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.') {
        return None;
    }
    text.strip_suffix(['f', 'F', 'd', 'D']).unwrap_or(text).parse().ok()
}

/// Java's `Double.toString`: plain between 1e-3 and 1e7, otherwise `d.dE±n`.
pub fn double_text(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "Infinity" } else { "-Infinity" }.to_owned();
    }
    let magnitude = value.abs();
    if value == 0.0 || (1e-3..1e7).contains(&magnitude) {
        return format!("{value:?}");
    }
    let text = format!("{value:e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let point = if mantissa.contains('.') { "" } else { ".0" };
    format!("{mantissa}{point}E{exponent}")
}

/// Converts a value for a typed field. Null becomes the type's zero value.
pub(crate) trait FromValue {
    fn from_value(value: Option<&Value>) -> Self;
}

impl FromValue for bool {
    fn from_value(value: Option<&Value>) -> Self {
        matches!(value, Some(Value::Boolean(true)))
    }
}

impl FromValue for i64 {
    fn from_value(value: Option<&Value>) -> Self {
        value.and_then(Value::integer).unwrap_or(0)
    }
}

impl FromValue for i32 {
    fn from_value(value: Option<&Value>) -> Self {
        match value {
            Some(Value::Int(v)) => *v,
            Some(Value::Short(v)) => Self::from(*v),
            _ => 0,
        }
    }
}

impl FromValue for BrokerId {
    fn from_value(value: Option<&Value>) -> Self {
        Self(i32::from_value(value))
    }
}

impl FromValue for i16 {
    fn from_value(value: Option<&Value>) -> Self {
        if let Some(Value::Short(v)) = value { *v } else { 0 }
    }
}

/// From milliseconds; `None` if they are negative.
impl FromValue for Option<Duration> {
    fn from_value(value: Option<&Value>) -> Self {
        u64::try_from(value?.integer()?).ok().map(Duration::from_millis)
    }
}

/// From milliseconds; zero if they are negative.
impl FromValue for Duration {
    fn from_value(value: Option<&Value>) -> Self {
        Option::<Self>::from_value(value).unwrap_or_default()
    }
}

impl FromValue for String {
    fn from_value(value: Option<&Value>) -> Self {
        value.and_then(Value::text).unwrap_or_default()
    }
}

impl FromValue for f64 {
    fn from_value(value: Option<&Value>) -> Self {
        if let Some(Value::Double(v)) = value { *v } else { 0.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_print_as_java_prints_them() {
        let text: Vec<String> =
            [0.5, 1.0, f64::MAX, 2_147_483_647.0, 0.000_1, 1e7, 123_456.789].iter().map(|v| double_text(*v)).collect();
        assert_eq!(text, ["0.5", "1.0", "1.7976931348623157E308", "2.147483647E9", "1.0E-4", "1.0E7", "123456.789"]);
    }

    #[test]
    fn list_entries_are_trimmed_and_an_empty_text_is_an_empty_list() {
        assert_eq!(parse_list(" a , b,a,,c "), ["a", "b", "a", "", "c"]);
        assert!(parse_list("  ").is_empty());
    }
}
