//! Validation against a JSON Schema.

use std::path::Path;

use boon::{Compiler, Draft, SchemaIndex, Schemas, UrlLoader};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::Value;

use crate::source::{self, Source};
use crate::{Result, SchemaError};

const ESCAPED_IN_PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');

pub(crate) struct Validator {
    schemas: Schemas,
    root: SchemaIndex,
}

impl Validator {
    pub(crate) fn compile(source: Source) -> Result<Self> {
        let url = match &source.path {
            Some(path) => format!("file://{}", utf8_percent_encode(&path.to_string_lossy(), ESCAPED_IN_PATH)),
            None => "registry://schemas/-".to_owned(),
        };
        let (mut compiler, mut schemas) = (Compiler::new(), Schemas::new());
        let invalid = |error| SchemaError::Schema(one_line(&format!("{error:#}"), 0));
        // The default of Confluent's serializers.
        compiler.set_default_draft(Draft::V7);
        compiler
            .add_resource(&url, serde_json::from_str(&source.text).map_err(SchemaError::schema)?)
            .map_err(invalid)?;
        compiler.use_loader(Box::new(source));
        let root = compiler.compile(&url, &mut schemas).map_err(invalid)?;
        Ok(Self { schemas, root })
    }

    pub(crate) fn validate(&self, value: &Value) -> Result<()> {
        // The first line only names the schema.
        self.schemas.validate(value, self.root).map_err(|error| SchemaError::Record(one_line(&error.to_string(), 1)))
    }
}

fn one_line(report: &str, skipped: usize) -> String {
    const MAX_CAUSES: usize = 5;
    let causes = report.lines().skip(skipped).take(MAX_CAUSES).map(|line| line.trim_start_matches([' ', '-']));
    causes.collect::<Vec<_>>().join("; ")
}

impl UrlLoader for Source {
    /// Resolves a `$ref`, without using the network.
    fn load(&self, url: &str) -> Result<Value, Box<dyn std::error::Error>> {
        let url = percent_decode_str(url).decode_utf8()?;
        if let Some(path) = url.strip_prefix("file://").filter(|_| self.path.is_some()) {
            return Ok(serde_json::from_str(&source::read(Path::new(path))?)?);
        }
        // A reference is named as in the `$ref`, which may be relative.
        let matches = |name: &str| url == name || url.ends_with(&format!("/{}", name.trim_start_matches(['.', '/'])));
        let reference = self.references.iter().filter(|(name, _)| matches(name)).max_by_key(|(name, _)| name.len());
        Ok(serde_json::from_str(&reference.ok_or("it is not among the schema's references")?.1)?)
    }
}
