//! The JSON files of Kafka's tools. An error has Kafka's message, and adds the file and the line.

use std::collections::BTreeMap;
use std::path::Path;

use milena_cli::input::json::Fields;
use milena_cli::input::text;
use milena_kafka_tools::{JavaException, java};
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

/// The text of a JSON file.
#[derive(Debug)]
pub(crate) struct JsonFile {
    name: String,
    text: String,
}

/// A value in a file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Json<'f> {
    file: &'f JsonFile,
    /// A slice of the file's text, which gives the value's position.
    raw: &'f str,
}

/// An object in a file.
#[derive(Debug)]
pub(crate) struct Object<'f> {
    whole: Json<'f>,
    fields: BTreeMap<String, Json<'f>>,
}

impl JsonFile {
    /// Reads a file, or standard input for `-`.
    pub(crate) fn read(path: &str) -> Result<Self, JavaException> {
        let name = text::name(Path::new(path));
        match text::read(Path::new(path)) {
            Ok(text) => Ok(Self { name, text }),
            Err(error) => Err(JavaException::new(java::IO_EXCEPTION, format!("Unable to read file {path}"))
                .at(format!("{name}: {error}"))),
        }
    }

    /// A file named `test.json`.
    #[cfg(test)]
    pub(crate) fn of(text: &str) -> Self {
        Self { name: "test.json".to_owned(), text: text.to_owned() }
    }

    /// The top-level value. `invalid` gives the tool's message for a syntax error.
    pub(crate) fn root(&self, invalid: impl FnOnce(&serde_json::Error) -> String) -> Result<Json<'_>, JavaException> {
        let raw: &RawValue = serde_json::from_str(&self.text).map_err(|error| {
            let cause = milena_cli::input::json::describe(&error);
            JavaException::new(java::TOOL_OPERATION, invalid(&error)).at(format!(
                "{}: line {}: {cause}",
                self.name,
                error.line()
            ))
        })?;
        Ok(Json { file: self, raw: raw.get() })
    }
}

impl<'f> Json<'f> {
    /// An object. A field with two different values is an error.
    pub(crate) fn object(self) -> Result<Object<'f>, JavaException> {
        let Fields(all) = serde_json::from_str(self.raw).map_err(|_| self.unexpected("JSON object,"))?;
        let mut fields = BTreeMap::<String, Self>::new();
        for (name, raw) in all {
            let value = Self { raw: raw.get(), ..self };
            if fields.get(&name).is_some_and(|earlier| earlier.raw != value.raw) {
                return Err(value.error(java::JSON_MAPPING, format!("Duplicate field `{name}`")));
            }
            fields.insert(name, value);
        }
        Ok(Object { whole: self, fields })
    }

    /// The elements of an array.
    pub(crate) fn array(self) -> Result<impl Iterator<Item = Json<'f>>, JavaException> {
        let values: Vec<&RawValue> = serde_json::from_str(self.raw).map_err(|_| self.unexpected("JSON array,"))?;
        Ok(values.into_iter().map(move |raw| Self { raw: raw.get(), ..self }))
    }

    /// Parses a string.
    pub(crate) fn text(self) -> Result<String, JavaException> {
        self.scalar("`String` value,")
    }

    /// Parses a 32-bit integer.
    pub(crate) fn int(self) -> Result<i32, JavaException> {
        self.scalar("`Integer` value,")
    }

    /// Parses a 64-bit integer.
    pub(crate) fn long(self) -> Result<i64, JavaException> {
        self.scalar("`Long` value,")
    }

    /// An exception about this value.
    pub(crate) fn error(self, class: &'static str, message: impl Into<String>) -> JavaException {
        let JsonFile { name, text } = self.file;
        let line = text::line_at(text.as_bytes(), self.raw.as_ptr().addr() - text.as_ptr().addr());
        JavaException::new(class, message).at(format!("{name}: line {line}"))
    }

    fn scalar<T: DeserializeOwned>(self, expected: &str) -> Result<T, JavaException> {
        serde_json::from_str(self.raw).map_err(|_| self.unexpected(expected))
    }

    fn unexpected(self, expected: &str) -> JavaException {
        let compact = serde_json::from_str::<Value>(self.raw).map(|value| value.to_string());
        self.error(
            java::JSON_MAPPING,
            format!("Expected {expected} received {}", compact.as_deref().unwrap_or(self.raw)),
        )
    }
}

impl<'f> Object<'f> {
    /// An optional field.
    pub(crate) fn get(&self, name: &str) -> Option<Json<'f>> {
        self.fields.get(name).copied()
    }

    /// A required field.
    pub(crate) fn require(&self, name: &str) -> Result<Json<'f>, JavaException> {
        self.get(name).ok_or_else(|| self.whole.error(java::JSON_MAPPING, format!("No such field exists: `{name}`")))
    }

    /// Checks that the field `version` is 1 or missing.
    pub(crate) fn check_version(&self) -> Result<(), JavaException> {
        let Some(version) = self.get("version") else { return Ok(()) };
        match version.int()? {
            1 => Ok(()),
            other => Err(version.error(java::TOOL_OPERATION, format!("Not supported version field value {other}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure<T>(result: Result<T, JavaException>) -> String {
        let exception = result.err().unwrap();
        format!("{} at {}", exception.message, exception.location.unwrap())
    }

    #[test]
    fn an_unexpected_value_is_reported_with_its_line() {
        let file = JsonFile::of("\n{ \"topic\": 5,\r\n\n \"partition\": \"x\", \"dirs\": [\n[ 1 ]] }");
        let object = file.root(ToString::to_string).unwrap().object().unwrap();
        let field = |name| object.require(name).unwrap();
        assert_eq!(failure(field("topic").text()), "Expected `String` value, received 5 at test.json: line 2");
        assert_eq!(failure(field("partition").int()), "Expected `Integer` value, received \"x\" at test.json: line 4");
        assert_eq!(failure(object.require("replicas")), "No such field exists: `replicas` at test.json: line 2");
        let item = field("dirs").array().unwrap().next().unwrap();
        assert_eq!(failure(item.object()), "Expected JSON object, received [1] at test.json: line 5");
    }

    #[test]
    fn a_syntax_error_is_reported_with_its_line() {
        let file = JsonFile::of("{\"a\": [\n1,\n]}");
        assert!(failure(file.root(|_| "Invalid".to_owned())).starts_with("Invalid at test.json: line 3: column 1: "));
    }

    #[test]
    fn a_field_with_two_values_is_an_error() {
        let file = JsonFile::of("{\"offset\": 5,\n\"offset\": 0}");
        let object = file.root(ToString::to_string).unwrap().object();
        assert_eq!(failure(object), "Duplicate field `offset` at test.json: line 2");
    }
}
