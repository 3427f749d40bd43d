//! The clients of the clouds against real servers.

use milena_io::objects::Body;
use milena_testkit::objects::{AZURE_ACCOUNT, AZURE_KEY, BUCKET, ObjectServer};

use crate::conformance::{self, ODD};
use crate::{PART, S3_KEYS, assert_probe_names, open, pattern};

#[tokio::test]
#[ignore = "needs MinIO"]
async fn s3_conforms_and_names_wrong_settings_on_minio() {
    let server = ObjectServer::s3().unwrap();
    let url = |bucket, options| format!("s3://{bucket}/{ODD}?endpoint={}&{options}", server.endpoint());
    let store = open(&url(BUCKET, ""), &S3_KEYS);
    conformance::check(&*store).await;
    conformance::aborts_only_old_uploads_of_the_directory(&*store).await;
    assert!(server.dir().join(BUCKET).join(ODD).join("once").exists());
    let hashing = open(&url(BUCKET, "content_md5=true&storage_class=STANDARD"), &S3_KEYS);
    hashing.put("md5", Body::Bytes(pattern(PART + 1))).await.unwrap();
    // The server would reject this class.
    conformance::keeps_transient_objects(&*open(&url(BUCKET, "storage_class=X"), &S3_KEYS)).await;
    let [id, secret] = S3_KEYS;
    for (url, variables, expected) in [
        (url(BUCKET, ""), [(id.0, "wrong"), secret], "access key id is wrong"),
        (url(BUCKET, ""), [id, (secret.0, "hunter2")], "secret access key is wrong"),
        (url("other", ""), S3_KEYS, "create the bucket"),
        (url(BUCKET, "storage_class=X"), S3_KEYS, "choose a storage class"),
        (url(BUCKET, "").replace("http:", "https:"), S3_KEYS, "scheme, host and port"),
    ] {
        assert_probe_names(&*open(&url, &variables), expected).await;
    }
}

#[tokio::test]
#[ignore = "needs Azurite"]
async fn azure_conforms_and_names_wrong_settings_on_azurite() {
    let server = ObjectServer::azure().unwrap();
    let store = |container, key| {
        let text = format!("AccountName={AZURE_ACCOUNT};AccountKey={key};BlobEndpoint={};", server.endpoint());
        open(&format!("az://{container}/{ODD}"), &[("AZURE_STORAGE_CONNECTION_STRING", &text)])
    };
    conformance::check(&*store(BUCKET, AZURE_KEY)).await;
    assert_probe_names(&*store(BUCKET, "hunter22"), "its key").await;
    assert_probe_names(&*store("other", AZURE_KEY), "create the container").await;
}
