//! Stores and bucket policies that differ from the plain API, and what a probe says of them.

use std::io::ErrorKind;

use futures_util::TryStreamExt;
use milena_objects::{Location, probe};

use crate::cloud::{demand, s3};
use crate::conformance::{creates_once, holds_the_longest_topic_name, keys};
use crate::mock::{self, Request, UNCONDITIONAL, download, error, response};
use crate::{ALL, S3_KEYS, assert_probe_names, body, open};

#[tokio::test]
async fn an_object_is_created_once_without_conditional_writes() {
    for rejection in [None, Some(error(501, "NotImplemented")), Some(error(400, "InvalidArgument"))] {
        let endpoint = mock::start(None, move |request| request.get("if-none-match").and(rejection.clone()));
        let store = open(&format!("s3://b/{UNCONDITIONAL}?endpoint={endpoint}"), &S3_KEYS);
        creates_once(&*store).await;
        probe(&*store, "a").await.unwrap();
        assert_eq!(keys(&*store, "").await, ["once"]);
    }
}

#[tokio::test]
async fn nothing_is_created_without_conditional_writes_and_current_listings() {
    let store = s3("", |request| request.get("list-type").map(|_| response(200, "", "<Result/>")));
    let key = format!("{UNCONDITIONAL}a");
    assert!(store.create(&key, "1".into()).await.unwrap_err().to_string().contains("listings lack new objects"));
    assert_eq!(store.get(&key, ALL).await.unwrap_err().kind(), ErrorKind::NotFound);
}

#[tokio::test]
async fn a_conflict_of_conditional_writes_is_retried() {
    let mut conflicts = vec![error(409, "ConditionalRequestConflict"); 2];
    let store = s3("", move |request| match &*request.method {
        "PUT" if request.path == "/b/once" => demand(request, "if-none-match", "*").or_else(|| conflicts.pop()),
        _ => None,
    });
    creates_once(&*store).await;
}

#[tokio::test]
async fn a_listing_decides_whether_a_rejected_key_is_missing() {
    for rejection in [error(403, "AccessDenied"), error(404, "NotFound"), response(404, "", "")] {
        let store = s3("", move |request| (request.method != "PUT" && request.path != "/b").then(|| rejection.clone()));
        store.put("ab", body("1")).await.unwrap();
        for key in ["a", "b"] {
            assert_eq!(store.get(key, ALL).await.unwrap_err().kind(), ErrorKind::NotFound);
            store.delete(key).await.unwrap();
        }
        assert_ne!(store.get("ab", ALL).await.unwrap_err().kind(), ErrorKind::NotFound);
        store.delete("ab").await.unwrap_err();
    }
}

#[tokio::test]
async fn a_denied_blob_that_azure_lists_is_not_missing() {
    let endpoint = mock::start(None, |request| {
        let listing = "<EnumerationResults><Prefix>PREFIX</Prefix><Blobs><Blob><Name>ab</Name><Properties>\
                       <Last-Modified>Mon, 01 Jan 2024 00:00:00 GMT</Last-Modified><Content-Length>1</Content-Length>\
                       <Content-Type>x</Content-Type></Properties></Blob></Blobs></EnumerationResults>";
        let listed = request.get("prefix").map(|prefix| response(200, "", listing.replace("PREFIX", prefix)));
        listed.or(Some(error(403, "AuthorizationPermissionMismatch")))
    });
    let connection = format!("AccountName=a;AccountKey=AAAA;BlobEndpoint={endpoint};");
    let store = open("az://b", &[("AZURE_STORAGE_CONNECTION_STRING", &connection)]);

    assert_eq!(store.delete("ab").await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    assert_eq!(store.get("ab", ALL).await.unwrap_err().kind(), ErrorKind::PermissionDenied);
    assert_eq!(store.get("ac", ALL).await.unwrap_err().kind(), ErrorKind::NotFound);
}

#[tokio::test]
async fn a_range_past_the_end_may_be_rejected_or_ignored() {
    for odd in [error(416, "InvalidRange"), response(200, "", "123")] {
        let store = s3("", move |request| request.get("range").map(|_| odd.clone()));
        store.put("a", body("123")).await.unwrap();
        assert_eq!(store.get("a", 0..9).await.unwrap().bytes, "123");
    }
}

#[tokio::test]
async fn a_long_name_is_split_only_if_the_store_rejects_it() {
    let is_long = |request: &Request| request.path.split('/').any(|part| part.len() > 255);
    holds_the_longest_topic_name(&*s3("", move |it| is_long(it).then(|| error(400, "XMinioInvalidObjectName")))).await;
    holds_the_longest_topic_name(&*s3("", move |it| (it.path != "/b" && !is_long(it)).then(|| error(400, "")))).await;
}

#[tokio::test]
async fn a_probe_names_each_kind_of_request_and_the_effect_of_its_failure() {
    type Rule = fn(&Request) -> Option<Vec<u8>>;
    let rules: [(Rule, _, _); 8] = [
        (|it| it.get("if-none-match").map(|_| error(403, "")), "write conditionally", "restore"),
        (|it| it.get("partNumber").map(|_| error(501, "")), "upload in parts", "not copied"),
        (|it| it.get("list-type").map(|_| response(200, "", "<Result/>")), "list", "backups"),
        (|it| it.path.ends_with("missing").then(|| download(it, b"<html>")), "recognize a missing object", "restore"),
        (|it| (it.method == "DELETE").then(|| response(200, "", "")), "delete", "expired"),
        (
            |it| (it.method == "DELETE" && it.path.ends_with("missing")).then(|| error(400, "")),
            "delete a missing object",
            "segment",
        ),
        (
            |it| it.get("uploads").filter(|_| it.method == "GET").map(|_| error(501, "")),
            "discard unfinished uploads",
            "lifecycle",
        ),
        (
            |it| it.get("uploadId").filter(|_| it.method == "DELETE").map(|_| error(403, "")),
            "discard unfinished uploads",
            "lifecycle",
        ),
    ];
    for (rule, step, effect) in rules {
        let error = probe(&*s3("", rule), "a").await.unwrap_err();
        assert!(error.step == step && error.advice.contains(effect), "{error}");
        assert_eq!(error.is_warning(), effect == "lifecycle");
    }
}

#[tokio::test]
async fn encryption_is_requested_by_exactly_the_requests_that_begin_an_object() {
    const ARN: &str = "arn:aws:kms:r:1:key/k";
    for (options, variable, expected) in [
        ("sse=AES256", ("", ""), [Some("AES256"), None, None]),
        ("sse=aws:kms&content_md5=true", ("", ""), [Some("aws:kms"), None, None]),
        ("sse_bucket_key=true", ("AWS_SSE_KMS_KEY_ID", ARN), [Some("aws:kms"), Some(ARN), Some("true")]),
        (
            "sse_kms_key_id=alias/k",
            ("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms:dsse"),
            [Some("aws:kms:dsse"), Some("alias/k"), None],
        ),
    ] {
        let policy = move |request: &Request| {
            let headers = ["", "-aws-kms-key-id", "-bucket-key-enabled"]
                .map(|suffix| request.get(&format!("x-amz-server-side-encryption{suffix}")));
            if !request.method.starts_with('P') || request.get("uploadId").is_some() {
                return (headers != [None; 3]).then(|| error(400, "InvalidArgument"));
            }
            demand(request, "authorization", "side-encryption").or((headers != expected).then(|| error(403, "")))
        };
        assert_probe_names(&*s3("", policy), "sse_kms_key_id").await;
        let url = format!("s3://b?endpoint={}&{options}", mock::start(None, policy));
        probe(&*open(&url, &[S3_KEYS[0], S3_KEYS[1], variable]), "a").await.unwrap();
    }
    let url = format!("s3://b?endpoint={}&sse=AES256&sse_kms_key_id=k", mock::start(None, |_| None));
    let opened = url.parse::<Location>().unwrap().open(&S3_KEYS.into_iter().collect());
    assert!(opened.err().unwrap().to_string().contains("uses no KMS key"));
}

#[tokio::test]
async fn a_listing_that_cannot_be_continued_is_an_error() {
    let cut = || response(200, "", "<Result><IsTruncated>true</IsTruncated></Result>");
    assert!(s3("", move |_| Some(cut())).list("").try_next().await.is_err());
    assert_probe_names(&*s3("", move |request| request.get("max-keys").map(|_| cut())), "ListObjectsV2").await;
}

#[tokio::test]
async fn one_bad_request_does_not_turn_conditional_writes_off() {
    for path in ["/b/once", "/b/once.test"] {
        let mut fault = Some(error(400, "IncompleteBody"));
        let store = s3("", move |request| {
            let is_hit = request.path.split('-').next() == Some(path);
            (request.method == "PUT").then(|| demand(request, "if-none-match", "*").or(fault.take_if(|_| is_hit)))?
        });
        store.create("once", "1".into()).await.unwrap();
    }
}
