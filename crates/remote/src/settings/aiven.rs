//! The keys of Aiven's plugin. Those for its caches, metrics, part sizes and timeouts have no effect.

use milena_objects::{Bucket, Directory, Location, Provider, check_prefix};

use super::plugin::Plugin;
use super::{Settings, SettingsError};
use crate::layout::{AivenLayout, Compression, CustomField, Layout};

/// Keys and the options of a [`Bucket`] with the same meaning.
type Options = &'static [(&'static str, &'static str)];

const S3: Options = &[
    ("storage.aws.access.key.id", "access_key_id"),
    ("storage.aws.certificate.check.enabled", "verify_certificate"),
    ("storage.aws.credentials.file", "credentials_file"),
    ("storage.aws.secret.access.key", "secret_access_key"),
    ("storage.aws.session.token", "session_token"),
    ("storage.s3.endpoint.url", "endpoint"),
    ("storage.s3.region", "region"),
    ("storage.s3.storage.class", "storage_class"),
];

const GCS: Options = &[
    ("storage.gcs.credentials.json", "credentials_json"),
    ("storage.gcs.credentials.path", "credentials_file"),
    ("storage.gcs.endpoint.url", "endpoint"),
];

const AZURE: Options = &[
    ("storage.azure.account.key", "account_key"),
    ("storage.azure.account.name", "account"),
    ("storage.azure.connection.string", "connection_string"),
    ("storage.azure.endpoint.url", "endpoint"),
    ("storage.azure.sas.token", "sas_token"),
];

pub(super) fn settings(keys: &mut Plugin<'_>) -> Result<Settings, SettingsError> {
    check_supported(keys)?;
    let settings = Settings::new(location(keys)?, Layout::Aiven(layout(keys)?));
    Ok(Settings { max_upload_rate: keys.number("upload.rate.limit.bytes.per.second", 1)?, ..settings })
}

fn check_supported(keys: &mut Plugin<'_>) -> Result<(), SettingsError> {
    if keys.is_on("encryption.enabled")? {
        let reason = "Milena cannot read or write the plugin's own encryption; use the bucket's server-side encryption, and \
                      stay on Kafka until the encrypted segments have expired";
        return Err(keys.invalid("encryption.enabled", reason));
    }
    if keys.text("segment.format").is_some_and(|format| !format.eq_ignore_ascii_case("kafka")) {
        let reason = "Milena cannot read or write the Iceberg format; use kafka, and stay on Kafka until the Iceberg \
                      segments have expired";
        return Err(keys.invalid("segment.format", reason));
    }
    if keys.text("storage.proxy.host").is_some() {
        return Err(keys.invalid("storage.proxy.host", "SOCKS is not supported; name an HTTP proxy in HTTPS_PROXY"));
    }
    Ok(())
}

fn layout(keys: &mut Plugin<'_>) -> Result<AivenLayout, SettingsError> {
    const FIELDS: &str = "custom.metadata.fields.include";
    let prefix = keys.text("key.prefix").unwrap_or_default().to_owned();
    check_prefix(&prefix).map_err(|error| keys.invalid("key.prefix", error))?;
    let chunk_size = keys.number("chunk.size", 1)?.map_or(AivenLayout::default().chunk_size, i32::unsigned_abs);
    let compression = match keys.is_on("compression.enabled")? {
        true if keys.is_on("compression.heuristic.enabled")? => Compression::Heuristic,
        true => Compression::Always,
        false => Compression::Off,
    };
    let fields = keys.text(FIELDS).unwrap_or_default().split_terminator(',').map(|field| match field.trim() {
        "REMOTE_SIZE" => Ok(CustomField::RemoteSize),
        "OBJECT_PREFIX" => Ok(CustomField::ObjectPrefix),
        "OBJECT_KEY" => Ok(CustomField::ObjectKey),
        _ => Err(keys.invalid(FIELDS, "the fields are REMOTE_SIZE, OBJECT_PREFIX and OBJECT_KEY")),
    });
    Ok(AivenLayout { prefix, chunk_size, compression, custom_fields: fields.collect::<Result<_, _>>()? })
}

fn location(keys: &mut Plugin<'_>) -> Result<Location, SettingsError> {
    const BACKEND: &str = "storage.backend.class";
    const PACKAGE: &str = "io.aiven.kafka.tieredstorage.storage.";
    Ok(match keys.required(BACKEND)?.strip_prefix(PACKAGE) {
        Some("s3.S3Storage") => Location::Bucket(s3(keys)?),
        Some("gcs.GcsStorage") => Location::Bucket(gcs(keys)?),
        Some("azure.AzureBlobStorage") => {
            Location::Bucket(bucket(keys, Provider::Azure, "storage.azure.container.name", AZURE)?)
        }
        Some("filesystem.FileSystemStorage") => {
            Location::Directory(Directory { root: keys.required("storage.root")?.into(), witness: None })
        }
        _ => {
            let classes = "s3.S3Storage, gcs.GcsStorage, azure.AzureBlobStorage or filesystem.FileSystemStorage";
            return Err(
                keys.invalid(BACKEND, format!("Milena loads no Java plugins; use {PACKAGE} followed by {classes}"))
            );
        }
    })
}

fn bucket(keys: &mut Plugin<'_>, provider: Provider, name: &str, options: Options) -> Result<Bucket, SettingsError> {
    let mut bucket = Bucket::new(provider, keys.required(name)?).map_err(|error| keys.invalid(name, error))?;
    for (key, option) in options {
        if let Some(value) = keys.text(key) {
            bucket.set(option, value).map_err(|error| keys.invalid(key, error))?;
        }
    }
    Ok(bucket)
}

fn s3(keys: &mut Plugin<'_>) -> Result<Bucket, SettingsError> {
    const PROVIDER: &str = "storage.aws.credentials.provider.class";
    let mut bucket = bucket(keys, Provider::S3, "storage.s3.bucket.name", S3)?;
    let mut set = |option, value: &str| bucket.set(option, value).map_err(SettingsError::Open);
    set("path_style", &keys.is_on("storage.s3.path.style.access.enabled")?.to_string())?;
    for key in ["storage.aws.checksum.check.enabled", "storage.s3.legacy.md5.plugin.enabled"] {
        if keys.is_on(key)? {
            set("content_md5", "true")?;
        }
    }
    match keys.text(PROVIDER).map(|class| class.trim_start_matches("software.amazon.awssdk.auth.credentials.")) {
        None | Some("DefaultCredentialsProvider" | "StaticCredentialsProvider") => {}
        Some("AnonymousCredentialsProvider") => set("anonymous", "true")?,
        Some("ContainerCredentialsProvider") => set("credentials", "container")?,
        Some("EnvironmentVariableCredentialsProvider") => set("credentials", "environment")?,
        Some("InstanceProfileCredentialsProvider") => set("credentials", "instance")?,
        Some("ProfileCredentialsProvider") => set("credentials", "profile")?,
        Some("WebIdentityTokenFileCredentialsProvider") => set("credentials", "web_identity")?,
        Some(_) => {
            return Err(keys.invalid(PROVIDER, "this class is not built in; remove it, and use keys or AWS_ variables"));
        }
    }
    Ok(bucket)
}

fn gcs(keys: &mut Plugin<'_>) -> Result<Bucket, SettingsError> {
    let mut bucket = bucket(keys, Provider::Gcs, "storage.gcs.bucket.name", GCS)?;
    if keys.flag("storage.gcs.credentials.default")? == Some(false) {
        bucket.set("anonymous", "true").map_err(SettingsError::Open)?;
    }
    Ok(bucket)
}
