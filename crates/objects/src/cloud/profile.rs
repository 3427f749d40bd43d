//! A profile in AWS's `config` and `credentials` files, or the properties file of Aiven's `aws.credentials.file`.

use std::collections::BTreeMap;
use std::path::Path;

use object_store::aws::AwsCredential;

use super::credentials::read_text;
use crate::bucket::Bucket;
use crate::error::OpenError;
use crate::variables::Variables;

#[derive(Clone)]
pub(super) struct Profile {
    pub(super) name: String,
    /// In rising precedence.
    files: Vec<String>,
    values: BTreeMap<String, String>,
}

impl Profile {
    /// The chosen profile, without values.
    pub(super) fn find(bucket: &Bucket, variables: &Variables) -> Self {
        let usual = [
            variables.path("AWS_CONFIG_FILE", "~/.aws/config"),
            variables.path("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        ];
        let files = match bucket.get("credentials_file") {
            Some(path) => vec![path.to_owned()],
            None => usual.into_iter().flatten().filter(|path| Path::new(path).is_file()).collect(),
        };
        let name = bucket.get("profile").or(variables.first(&["AWS_PROFILE", "AWS_DEFAULT_PROFILE"]));
        Self { name: name.unwrap_or("default").to_owned(), files, values: BTreeMap::new() }
    }

    /// The profile with the files' current values.
    pub(super) fn read(&self) -> Result<Self, OpenError> {
        let mut values = BTreeMap::new();
        for path in &self.files {
            values.extend(parse(&read_text(path)?, &self.name));
        }
        Ok(Self { values, ..self.clone() })
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn keys(&self) -> Option<AwsCredential> {
        Some(AwsCredential {
            key_id: self.get("aws_access_key_id")?.to_owned(),
            secret_key: self.get("aws_secret_access_key")?.to_owned(),
            token: self.get("aws_session_token").map(str::to_owned),
        })
    }
}

/// The entries of a profile, and those before any section. Aiven's names become those of AWS.
fn parse(text: &str, profile: &str) -> Vec<(String, String)> {
    let unquote = |text: &str| text.trim().trim_matches(['"', '\'']).to_owned();
    let mut entries = Vec::new();
    let mut is_chosen = true;
    for line in text.split(['\r', '\n']) {
        let line = format!(" {}", line.replace('\t', " "));
        let comment = [" #", " ;"].iter().filter_map(|mark| line.find(mark)).min();
        let line = line[..comment.unwrap_or(line.len())].trim();
        if let Some((section, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_chosen = unquote(section.trim().trim_start_matches("profile ")) == profile;
        } else if let Some((key, value)) = line.split_once(['=', ':']).filter(|_| is_chosen) {
            let key = key.trim().trim_start_matches("rsm.config.storage.").replace('.', "_").to_ascii_lowercase();
            // Java's `Properties.store` escapes the padding of a token.
            entries.push((key, unquote(value).replace("\\=", "=")));
        }
    }
    entries
}
