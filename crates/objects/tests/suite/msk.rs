//! The credentials of Amazon MSK's IAM login.

use milena_objects::{OpenError, aws_identity};
use milena_security::sasl::{AwsIdentity, AwsOptions};

use crate::cloud::file;
use crate::credentials::issue;
use crate::mock::{self, error, response};

const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "of-variable"), ("AWS_SECRET_ACCESS_KEY", "dummy")];

fn find(options: AwsOptions<'_>, variables: &[(&str, &str)]) -> Result<Box<dyn AwsIdentity>, OpenError> {
    milena_testkit::wait::arm_watchdog();

    aws_identity(options, &variables.iter().copied().collect())
}

#[test]
fn a_named_profile_is_the_only_source() {
    let profiles = file("[profile p]\naws_access_key_id=of-profile\naws_secret_access_key=dummy\nregion=eu-north-1");
    let variables = [KEYS[0], KEYS[1], ("AWS_CONFIG_FILE", profiles.path().to_str().unwrap())];
    let with_profile = |profile| find(AwsOptions { profile, ..AwsOptions::default() }, &variables);

    for (profile, id, region) in [(None, "of-variable", None), (Some("p"), "of-profile", Some("eu-north-1"))] {
        let identity = with_profile(profile).unwrap();
        assert_eq!(identity.keys().unwrap().id, id);
        assert_eq!(identity.region(), region);
    }
    let error = with_profile(Some("other")).err().unwrap().to_string();
    assert!(error.contains("the AWS profile other is missing"), "{error}");
}

#[test]
fn a_web_identity_and_a_container_give_temporary_keys() {
    let token = file("dummy");
    for (server, path, source) in [
        ("AWS_ENDPOINT_URL_STS", "/sts", "AWS_WEB_IDENTITY_TOKEN_FILE"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "/keys", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    ] {
        let issuer = mock::start(None, |request| Some(issue(request))) + path;
        let variables = [(server, &*issuer), (source, token.path().to_str().unwrap()), ("AWS_ROLE_ARN", "dummy")];

        let keys = find(AwsOptions::default(), &variables).unwrap().keys().unwrap();
        assert_eq!(keys.id, "issued");
        assert_eq!(keys.session_token.as_deref(), Some("t"));
    }
}

#[test]
fn the_metadata_service_is_used_only_with_the_option() {
    let service = mock::start(None, |request| {
        Some(if request.path.ends_with("/role") { issue(request) } else { response(200, "", "role") })
    });
    let variables = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*service)];

    let error = find(AwsOptions::default(), &variables).err().unwrap().to_string();
    assert!(error.contains("instance_credentials=true to sasl.jaas.config"), "{error}");

    let identity = find(AwsOptions { uses_instance: true, ..AwsOptions::default() }, &variables).unwrap();
    assert_eq!(identity.keys().unwrap().id, "issued");
}

#[test]
fn the_error_of_a_token_service_has_no_secret() {
    let agent = mock::start(None, |_| Some(error(403, "AccessDenied")));
    let identity = find(AwsOptions::default(), &[("AWS_CONTAINER_CREDENTIALS_FULL_URI", &agent)]).unwrap();

    let error = identity.keys().unwrap_err().to_string();
    assert!(error.contains("getting credentials") && !error.contains("hunter2"), "{error}");
}
