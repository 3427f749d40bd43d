//! The text of a schema, and of the schemas that it refers to.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::{Format, References, Result, SchemaError};

#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) format: Format,
    pub(crate) text: String,
    pub(crate) references: References,
    /// The absolute path of a local schema. Only such a schema can refer to files.
    pub(crate) path: Option<PathBuf>,
}

impl Source {
    pub(crate) fn from_file(path: &Path) -> Result<Self> {
        let unknown = || SchemaError::Config("a schema file must end in .avsc, .proto or .json".to_owned());
        let text = read(path).map_err(|error| Format::from_extension(path).map_or_else(unknown, |_| error))?;
        let format = Format::detect(path, &text)?.ok_or_else(unknown)?;
        let absolute = std::path::absolute(path).map_err(SchemaError::schema)?;
        Ok(Self { format, text, references: References::default(), path: Some(absolute) })
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        twox_hash::XxHash3_64::oneshot_with_seed(self.references.fingerprint(), self.text.as_bytes())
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
