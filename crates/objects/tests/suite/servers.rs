//! The clients of the clouds against real servers.

use std::io::ErrorKind::{NotFound, PermissionDenied};

use milena_io::objects::Body;
use milena_testkit::objects::{AZURE_ACCOUNT, AZURE_KEY, BUCKET, ObjectServer};

use crate::conformance::{self, ODD};
use crate::{ALL, PART, S3_KEYS, assert_probe_names, body, open, pattern};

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

#[tokio::test]
#[ignore = "needs Azurite"]
async fn a_denied_blob_is_missing_only_if_azurite_does_not_list_it() {
    let server = ObjectServer::azure().unwrap();
    // Each signature is that of an account SAS with these rights, under the test account's key.
    let store = |rights, signature| {
        let token = format!("sv=2019-12-12&ss=b&srt=sco&sp={rights}&se=2099-01-01T00:00:00Z&sig={signature}");
        let endpoint = server.endpoint();
        let text = format!("AccountName={AZURE_ACCOUNT};SharedAccessSignature={token};BlobEndpoint={endpoint};");
        open(&format!("az://{BUCKET}"), &[("AZURE_STORAGE_CONNECTION_STRING", &text)])
    };
    let listing = store("wl", "%2BNg0GtSgOzUM9lEUnYGsidlzRutq3xeEqI1chz0tpE0%3D");
    let blind = store("w", "gyoM%2BjvmEP4spWvpXYhwMpNmSTGOKr%2F7y%2FGpEg5aHCk%3D");
    blind.put("d/ab", body("1")).await.unwrap();

    assert_eq!(listing.delete("d/ab").await.unwrap_err().kind(), PermissionDenied);
    assert_eq!(listing.get("d/ab", ALL).await.unwrap_err().kind(), PermissionDenied);
    for absent in ["d/a", "d/ac"] {
        assert_eq!(listing.get(absent, ALL).await.unwrap_err().kind(), NotFound);
        assert_eq!(blind.get(absent, ALL).await.unwrap_err().kind(), PermissionDenied);
    }
}
