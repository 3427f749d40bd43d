//! Amazon MSK's IAM login. A proxy plays the service in front of a node without SASL, and all keys are dummies.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use milena_testkit::rewriter::Rewriter;
use milena_testkit::wire;

use super::*;
use crate::mirroring::target_options;

const HANDLER: &str = "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";
const JAAS: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;";
/// Keys in the environment precede all other sources, so no token service is asked.
const VARIABLES: [(&str, &str); 4] = [
    ("AWS_SECRET_ACCESS_KEY", "a-secret"),
    ("AWS_SESSION_TOKEN", "session-secret"),
    ("AWS_REGION", "eu-west-1"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
];

/// Accepts every token for `eu-west-1`, and notes its key id.
fn service(source: &Server, key_ids: Arc<Mutex<BTreeSet<String>>>) -> Rewriter {
    let edit = move |api: &str, request: &Value, response: &mut Value| {
        if api == "SaslAuthenticate" {
            let message = String::from_utf8(wire::from_base64(request["authBytes"].as_str().context("no message")?)?)?;
            let token = message.strip_prefix("n,,\x01auth=Bearer ").context("no token")?.trim_end_matches('\x01');
            let url = String::from_utf8(URL_SAFE_NO_PAD.decode(token)?)?;
            ensure!(url.starts_with("https://kafka.eu-west-1.amazonaws.com/?"), "{url}");

            let (_, credential) = url.split_once("X-Amz-Credential=").context("no credential")?;
            let (key_id, _) = credential.split_once("%2F").context("no scope")?;
            key_ids.lock().unwrap().insert(key_id.to_owned());
        }
        if api.starts_with("Sasl") {
            response["errorCode"] = 0.into();
        }
        Ok(())
    };
    Rewriter::start(source.addr(), None, edit).unwrap()
}

/// Runs a command with the key id `operator`.
#[track_caller]
fn assert_as_operator(server: &Server, line: &str, code: i32, expected: &str) {
    let output = command(server, line).envs(VARIABLES).env("AWS_ACCESS_KEY_ID", "operator").output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(code) && printed.contains(expected), "{line}: {}: {printed}", output.status);
    assert!(!printed.contains("-secret"), "{line}: {printed}");
}

#[test]
fn commands_use_their_own_aws_identity_and_brokers_theirs_only_with_their_client_file() {
    let source = server();
    topic(&source, "t", 1, "one\n");
    let key_ids = Arc::default();
    let service = service(&source, Arc::clone(&key_ids));
    let seen = || Vec::from_iter(key_ids.lock().unwrap().iter().cloned());

    let files = Files::new();
    let settings = format!(
        "bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.jaas.config={JAAS}
        sasl.login.callback.handler.class={HANDLER}\nsasl.client.callback.handler.class={HANDLER}\n",
        service.addr()
    );
    let file = files.write("msk", &settings);
    let native = files.write("native", &format!("{settings}sasl.mechanism=AWS_MSK_IAM"));

    let msk = at(&service.addr().to_string());
    assert_as_operator(&msk, &format!("consume t --from beginning -e -v --command-config {file}"), 0, "one");
    assert_as_operator(&msk, &format!("kafka-topics {{at}} --describe --command-config {file}"), 0, "Topic: t");
    assert_as_operator(&msk, &format!("topic list --command-config {native}"), 2, "sasl.mechanism=OAUTHBEARER");

    let variables = VARIABLES.map(|(name, value)| format!("{name}={value}"));
    let mut wrapper = vec!["env", "AWS_ACCESS_KEY_ID=broker"];
    wrapper.extend(variables.iter().map(String::as_str));
    let target = target_options().under(&wrapper).set("milena.mirror.own.client.config", &file).start().unwrap();

    let create = |name| format!("mirror create {name} --from-config {file} --allow-no-authorizer --execute");
    assert_as_operator(&target, &create("other"), 1, "milena.mirror.NAME.client.config");
    assert_eq!(seen(), ["operator"]);

    assert_as_operator(&target, &create("own"), 0, "created");
    run(&target, "mirror describe own --wait 1m");
    assert_as_operator(&target, &format!("mirror verify own --from-config {file}"), 0, "no difference in 1 record");
    assert_eq!(seen(), ["broker", "operator"]);
    assert!(!target.log().contains("-secret"));
}
