//! The settings of Amazon MSK's IAM login. The identity is a dummy.

use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use milena_security::sasl::{AwsIdentity, AwsKeys, Login, set_aws_finder};
use milena_security::{ClientSecurity, ListenerSpec, NodeSecurity, Protocol, SecurityError, Target};

use crate::properties;

const PACKAGE: &str = "software.amazon.msk.auth.iam";
const HANDLER: &str = "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";
const JAAS: &str = "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
const BROKER: &str = "b-1.orders.a1b2c3.c4.kafka.eu-west-1.amazonaws.com";

/// Its key id is the name of its source. Only the profile `west` has a region.
struct Dummy(String);

impl AwsIdentity for Dummy {
    fn keys(&self) -> io::Result<AwsKeys> {
        if self.0 == "down" {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(AwsKeys { id: self.0.clone(), secret: "a-secret".into(), session_token: None })
    }

    fn region(&self) -> Option<&str> {
        (self.0 == "west").then_some("us-west-2")
    }
}

fn enable() {
    set_aws_finder(|options| {
        let default = if options.uses_instance { "instance" } else { "default" };
        Ok(Box::new(Dummy(options.profile.unwrap_or(default).to_owned())))
    });
}

/// `more` overrides the usual settings.
fn login(options: &str, more: &str) -> Result<Arc<Login>, SecurityError> {
    enable();
    let settings =
        format!("sasl.mechanism=OAUTHBEARER|{JAAS} {options};|sasl.login.callback.handler.class={HANDLER}|{more}");
    Ok(ClientSecurity::new(Protocol { tls: false, sasl: true }, &properties(&settings))?.login.unwrap())
}

fn signed_url(login: &Login, host: &str) -> String {
    let message = String::from_utf8(login.begin(host).unwrap().1).unwrap();
    let token = message.strip_prefix("n,,\x01auth=Bearer ").unwrap().strip_suffix("\x01\x01").unwrap();
    String::from_utf8(URL_SAFE_NO_PAD.decode(token).unwrap()).unwrap()
}

#[test]
fn the_options_choose_the_keys_and_the_host_chooses_the_region() {
    let client_handler = format!("sasl.client.callback.handler.class={HANDLER}");
    for (options, more, host, key, region) in [
        ("", "", BROKER, "default", "eu-west-1"),
        ("", &*client_handler, BROKER, "default", "eu-west-1"),
        ("awsDebugCreds=true awsMaxRetries='7' awsStsRegion='us-east-1'", "", BROKER, "default", "eu-west-1"),
        ("instance_credentials=true", "", BROKER, "instance", "eu-west-1"),
        ("instance_credentials=false", "", BROKER, "default", "eu-west-1"),
        ("awsProfileName=west", "", BROKER, "west", "eu-west-1"),
        ("awsProfileName=west", "", "kafka.example.com", "west", "us-west-2"),
    ] {
        let url = signed_url(&login(options, more).unwrap(), host);
        assert!(url.starts_with(&format!("https://kafka.{region}.amazonaws.com/?")), "{url}");
        assert!(url.contains(&format!("&X-Amz-Credential={key}%2F")) && !url.contains("a-secret"), "{url}");
    }
}

#[test]
fn missing_keys_are_retried_and_a_missing_region_is_not() {
    let error = login("awsProfileName=down", "").unwrap().begin(BROKER).err().unwrap();
    assert!(error.is_retriable, "{error}");

    let error = login("", "").unwrap().begin("kafka.example.com").err().unwrap();
    assert!(!error.is_retriable && error.to_string().contains("set AWS_REGION"), "{error}");
}

#[test]
fn each_leftover_of_the_mechanism_of_aws_is_rejected_with_the_settings_to_use() {
    for (key, value) in [
        ("sasl.mechanism", "AWS_MSK_IAM".to_owned()),
        ("sasl.jaas.config", format!("{PACKAGE}.IAMLoginModule required;")),
        ("sasl.client.callback.handler.class", format!("{PACKAGE}.IAMClientCallbackHandler")),
        ("sasl.login.callback.handler.class", format!("{PACKAGE}.IAMClientCallbackHandler")),
    ] {
        let error = login("", &format!("{key}={value}")).err().unwrap();
        assert_eq!(error.key, key);
        assert!(error.reason.contains("sasl.mechanism=OAUTHBEARER") && error.reason.contains(HANDLER), "{error}");
    }
}

#[test]
fn an_option_that_names_another_identity_or_region_is_never_ignored() {
    for (options, remedy) in [
        ("awsRoleArn='arn:aws:iam::1:role/r' awsRoleSessionName=s", "web identity"),
        ("awsRoleSecretAccessKey='a-secret'", "web identity"),
        ("awsMskRegionProvider='a.B'", "set AWS_REGION"),
        ("awsProfile=west", "awsProfileName"),
    ] {
        let error = login(options, "").err().unwrap().to_string();
        let name = options.split('=').next().unwrap();
        assert!(error.contains(name) && error.contains(remedy) && !error.contains("a-secret"), "{error}");
    }
}

#[test]
fn a_node_never_logs_in_at_another_with_its_aws_identity() {
    enable();
    let settings = format!(
        "sasl.mechanism.controller.protocol=OAUTHBEARER|listener.name.l.oauthbearer.{JAAS};|{JAAS};|\
         sasl.login.callback.handler.class={HANDLER}"
    );
    let protocol = Protocol { tls: false, sasl: true };
    let listener = ListenerSpec { name: "L".into(), protocol, accepts: false, target: Some(Target::Controller) };

    let error = NodeSecurity::new(vec![listener], &properties(&settings)).client(Target::Controller).unwrap_err();
    assert!(error.reason.contains("is not built in"), "{error}");
}
