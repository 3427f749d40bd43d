//! The system properties that list the allowed URLs and files.

use std::process::Command;

use super::*;

const PROVIDER: &str = "MILENA_TEST_PROVIDER";

/// It runs itself in a child process, which has the properties in its environment.
#[test]
fn a_list_that_is_set_is_enforced() {
    let Ok(url) = std::env::var(PROVIDER) else {
        let provider = Provider::start(jwks("rsa"));
        let prefix = "-Dorg.apache.kafka.sasl.oauthbearer.allowed";
        let output = Command::new(std::env::current_exe().unwrap())
            .arg("a_list_that_is_set_is_enforced")
            .env(PROVIDER, &provider.url)
            .env("_JAVA_OPTIONS", format!("{prefix}.urls='file:/a, {}' {prefix}.files='{DATA}ec.key'", provider.url))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(provider.requests().len(), 1);
        return;
    };
    start(&url, "");
    let error = |url: &str, more: &str| {
        let settings = format!("|claim.iss=a|algorithm=ES256|private.key.file=@ec.key{more}");
        login(url, "", &settings.replace('|', "|~assertion.")).err().map(|error| error.reason)
    };
    assert_eq!(error(&url, ""), None);
    for other in [&format!("{url}x"), "file:/b"] {
        assert!(error(other, "").unwrap().contains("allowed.urls"));
        assert_invalid("SASL_PLAINTEXT", &settings(other, ""), "allowed.urls");
    }
    for key in ["file", "private.key.file", "template.file"] {
        assert!(error(&url, &format!("|{key}=@ec-sec1.key")).unwrap().contains("allowed.files"));
    }
}
