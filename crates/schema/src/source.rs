//! The text of a schema, and of the schemas that it refers to.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::{Format, Result, SchemaError};

#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) format: Format,
    pub(crate) text: String,
    /// The names and texts of the references in a registry. Each comes after its own references.
    pub(crate) references: Vec<(String, String)>,
    /// The absolute path of a local schema. Only such a schema can refer to files.
    pub(crate) path: Option<PathBuf>,
}

impl Source {
    pub(crate) fn from_file(path: &Path) -> Result<Self> {
        let format = match &*path.extension().unwrap_or_default().to_string_lossy().to_lowercase() {
            "avsc" => Format::Avro,
            "proto" => Format::Protobuf,
            "json" => Format::Json,
            _ => return Err(SchemaError::Config("a schema file must end in .avsc, .proto or .json".to_owned())),
        };
        let absolute = std::path::absolute(path).map_err(SchemaError::schema)?;
        Ok(Self { format, text: read(path)?, references: Vec::new(), path: Some(absolute) })
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        let texts = self.references.iter().map(|(_, text)| text).chain([&self.text]);
        texts.fold(0, |seed, text| twox_hash::XxHash3_64::oneshot_with_seed(seed, text.as_bytes()))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.text.len() + self.references.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>()
    }
}

pub(crate) fn read(path: &Path) -> Result<String> {
    let text = milena_config::properties::read_text(path).map_err(|error| {
        let variant = if error.kind() == ErrorKind::NotFound { SchemaError::NotFound } else { SchemaError::Schema };
        variant(format!("reading {}: {error}", path.display()))
    })?;
    // Only a line feed ends a Protobuf comment.
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}
