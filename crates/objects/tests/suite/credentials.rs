//! Temporary credentials, from token services on loopback.

use std::io::ErrorKind;
use std::sync::mpsc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::json;

use crate::cloud::{demand, file};
use crate::mock::{self, Request, error, response};
use crate::{ALL, body, open};

/// Credentials that are due for renewal at once.
pub(crate) fn issue(request: &Request) -> Vec<u8> {
    let expiry = Timestamp::now() + Duration::from_secs(200);
    let xml = format!(
        "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>issued</AccessKeyId><SessionToken>t</SessionToken>\
         <SecretAccessKey>s</SecretAccessKey><Expiration>{expiry}</Expiration></Credentials></AssumeRoleWithWebIdentityResult></R>"
    );
    let json = match &*request.path {
        "/sts" => return response(200, "", xml),
        path if path.contains("oauth2") => json!({"access_token": "issued", "expires_in": 200}),
        _ => json!({"AccessKeyId": "issued", "SecretAccessKey": "s", "Token": "t", "Expiration": expiry.to_string()}),
    };
    response(200, "", json.to_string())
}

fn store_url(scheme: &str) -> String {
    format!("{scheme}://b?endpoint={}", mock::start(None, |request| demand(request, "authorization", "issued")))
}

#[tokio::test]
async fn credentials_stay_in_use_after_a_failed_renewal() {
    let token = file("dummy");
    for (scheme, server, path, source) in [
        ("s3", "AWS_ENDPOINT_URL_STS", "/sts", "AWS_WEB_IDENTITY_TOKEN_FILE"),
        ("s3", "AWS_CONTAINER_CREDENTIALS_FULL_URI", "/keys", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
        ("az", "AZURE_AUTHORITY_HOST", "", "AZURE_CLIENT_SECRET"),
        ("az", "AZURE_AUTHORITY_HOST", "", "AZURE_FEDERATED_TOKEN_FILE"),
    ] {
        let (sender, renewals) = mpsc::channel();
        let mut is_first = true;
        let issuer = mock::start(None, move |request| {
            if std::mem::take(&mut is_first) {
                return Some(issue(request));
            }
            let _ = sender.send(());
            Some(error(403, "AccessDenied"))
        });
        let issuer = issuer + path;
        let mut variables = vec![(server, &*issuer), (source, token.path().to_str().unwrap())];
        variables.extend(["AWS_ROLE_ARN", "AZURE_TENANT_ID", "AZURE_CLIENT_ID"].map(|name| (name, "dummy")));
        let store = open(&store_url(scheme), &variables);
        store.put("a", body("1")).await.unwrap();
        while renewals.try_recv().is_err() {
            // The library sends no request within 100 ms of its last.
            tokio::time::sleep(Duration::from_millis(110)).await;
            store.get("a", ALL).await.unwrap();
        }
        store.delete("a").await.unwrap();
    }
}

#[tokio::test]
async fn a_container_sends_the_token_of_its_file_or_else_of_its_variable() {
    let token = file("\u{feff}of file\r\n");
    for (path, variable, expected) in
        [("", "", None), ("", "Basic a\n", Some("Basic a")), (token.path().to_str().unwrap(), "a", Some("of file"))]
    {
        let agent =
            mock::start(None, move |request| (request.get("authorization") == expected).then(|| issue(request)));
        let variables = [
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &*agent),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", path),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN", variable),
        ];
        open(&store_url("s3"), &variables).put("a", body("")).await.unwrap();
    }
}

#[tokio::test]
async fn the_error_of_a_token_service_says_nothing_of_an_object() {
    for rejection in [error(404, "NoSuchKey"), error(403, "AccessDenied"), response(200, "", "hunter2")] {
        let agent = mock::start(None, move |_| Some(rejection.clone()));
        let store = open(&store_url("s3"), &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent)]);
        let error = store.get("a", ALL).await.unwrap_err();
        assert!(error.kind() == ErrorKind::Other && !error.to_string().contains("hunter2"), "{error}");
    }
}

#[tokio::test]
async fn a_managed_identity_is_retried_while_its_service_is_updated() {
    for (status, is_retried) in [(404, true), (410, true), (400, false)] {
        let mut is_first = true;
        let service = mock::start(None, move |_| {
            if std::mem::take(&mut is_first) {
                return Some(response(status, "", ""));
            }
            let expires_on = (Timestamp::now().as_second() + 3600).to_string();
            Some(response(200, "", json!({"access_token": "issued", "expires_on": expires_on}).to_string()))
        });
        let store = open(&(store_url("az") + "&instance_credentials=true"), &[("IDENTITY_ENDPOINT", &service)]);

        let outcome = store.put("a", body("1")).await;
        assert_eq!(outcome.is_ok(), is_retried, "{status}: {outcome:?}");
    }
}
