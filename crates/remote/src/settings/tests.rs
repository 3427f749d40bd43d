use super::*;
use crate::layout::{AivenLayout, Compression, CustomField};

fn load(overrides: &str) -> Result<Option<Settings>, SettingsError> {
    let mut settings = milena_config::Settings::new();
    overrides.split_whitespace().for_each(|text| settings.override_flag(text).unwrap());
    Settings::from_config(&BrokerConfig::load(&settings).unwrap())
}

fn plugin(class: &str, keys: &str) -> String {
    let keys: String = keys.split_whitespace().flat_map(|key| [" rsm.config.", key]).collect();
    format!("remote.log.storage.system.enable=true {CLASS}={class}{keys}")
}

fn aiven(backend: &str, keys: &str) -> String {
    plugin(AIVEN_CLASS, &format!("storage.backend.class=io.aiven.kafka.tieredstorage.storage.{backend} {keys}"))
}

#[test]
fn with_a_url_the_metadata_topic_is_replicated_like_the_offsets() {
    assert!(load("").unwrap().is_none());
    for (overrides, expected) in [
        ("", (1, None)),
        ("offsets.topic.replication.factor=3", (3, Some(2))),
        ("offsets.topic.replication.factor=3 rlmm.config.remote.log.metadata.topic.replication.factor=2", (2, None)),
    ] {
        let metadata = load(&format!("{URL}=file:///a {overrides}")).unwrap().unwrap().metadata;
        assert_eq!((metadata.replication_factor, metadata.min_isr), expected);
    }
}

#[test]
fn local_tiered_storage_is_read_under_any_prefix() {
    let overrides = plugin(LOCAL_CLASS, "") + " remote.log.storage.manager.impl.prefix=x. x.dir=/a log.dirs=/d";
    let settings = load(&overrides).unwrap().unwrap();
    let witness = Some("/d/remote-storage-directory".into());
    assert_eq!(settings.location, Location::Directory(Directory { root: "/a/kafka-tiered-storage".into(), witness }));
    assert_eq!(settings.layout, Layout::LocalTieredStorage);
    assert_eq!(settings.metadata, MetadataSettings::KAFKA);
}

#[test]
fn aivens_layout_is_read_and_its_tuning_is_reported() {
    let keys = "storage.root=/a key.prefix=x/~%#y chunk.size=7 compression.enabled=TRUE compression.heuristic.enabled=true \
                custom.metadata.fields.include=OBJECT_KEY upload.rate.limit.bytes.per.second=9 fetch.chunk.cache.size=1";
    let settings = load(&aiven("filesystem.FileSystemStorage", keys)).unwrap().unwrap();
    let custom_fields = vec![CustomField::ObjectKey];
    let layout =
        AivenLayout { prefix: "x/~%#y".into(), chunk_size: 7, compression: Compression::Heuristic, custom_fields };
    assert_eq!(settings.layout, Layout::Aiven(layout));
    assert_eq!(settings.max_upload_rate, Some(9));
    assert_eq!(settings.without_effect, ["rsm.config.fetch.chunk.cache.size"]);
}

#[test]
fn aivens_backends_become_buckets_that_hide_their_secrets() {
    for (backend, keys, url, secret) in [
        (
            "s3.S3Storage",
            "storage.s3.bucket.name=b storage.s3.region=r storage.s3.path.style.access.enabled=true \
             storage.s3.legacy.md5.plugin.enabled=true storage.aws.secret.access.key",
            "s3://b?region=r&path_style=true&content_md5=true",
            "secret_access_key",
        ),
        ("gcs.GcsStorage", "storage.gcs.bucket.name=b storage.gcs.credentials.json", "gs://b", "credentials_json"),
        (
            "azure.AzureBlobStorage",
            "storage.azure.container.name=b storage.azure.account.name=a storage.azure.sas.token",
            "az://b?account=a",
            "sas_token",
        ),
    ] {
        let settings = load(&aiven(backend, &format!("{keys}=hunter2"))).unwrap().unwrap();
        let Ok(Location::Bucket(mut expected)) = url.parse() else { panic!("{url}") };
        expected.set(secret, "hunter2").unwrap();
        assert_eq!(settings.location, Location::Bucket(expected));
        assert!(!format!("{settings:?}").contains("hunter2"));
    }
}

#[test]
fn an_unusable_setting_is_named_and_its_value_is_not() {
    for key in [
        "encryption.enabled=true",
        "encryption.enabled=hunter2",
        "segment.format=iceberg",
        "storage.backend.class=a.B",
        "storage.proxy.host=h",
        "storage.aws.credentials.provider.class=a.B",
        "storage.s3.bucket.name=",
        "storage.s3.endpoint.url=http://a:hunter2@127.0.0.1",
        "chunk.size=0",
        "key.prefix=../",
        "custom.metadata.fields.include=hunter2",
    ] {
        let error = load(&aiven("s3.S3Storage", &format!("storage.s3.bucket.name=b {key}"))).unwrap_err().to_string();
        let name = key.split('=').next().unwrap();
        assert!(error.starts_with(&format!("rsm.config.{name}: ")) && !error.contains("hunter2"), "{error}");
    }
    for (overrides, name) in [
        (plugin("a.B", ""), CLASS),
        (plugin(LOCAL_CLASS, ""), "rsm.config.dir"),
        (plugin(LOCAL_CLASS, "dir=/a delete.enable=false"), "rsm.config.delete.enable"),
        (format!("{URL}=file:///a {CLASS}={LOCAL_CLASS}"), URL),
        (
            format!("{URL}=file:///a remote.log.metadata.manager.class.name=a.B"),
            "remote.log.metadata.manager.class.name",
        ),
    ] {
        assert!(load(&overrides).unwrap_err().to_string().starts_with(name), "{overrides}");
    }
}
