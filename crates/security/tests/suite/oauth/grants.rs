//! The token requests of a client.

use std::collections::BTreeMap;

use super::*;

const SECRET: &str = "clientId=id clientSecret='a+secret'";

fn provider() -> Provider {
    Provider::start(json!({"access_token": "opaque"}))
}

fn forms(provider: &Provider) -> Vec<BTreeMap<String, String>> {
    let parse =
        |request: &String| form_urlencoded::parse(request.lines().last().unwrap().as_bytes()).into_owned().collect();
    provider.requests().iter().map(parse).collect()
}

fn part(jwt: &str, index: usize) -> Value {
    serde_json::from_slice(&BASE64.decode(jwt.split('.').nth(index).unwrap()).unwrap()).unwrap()
}

#[test]
fn a_jwt_lasts_until_its_own_expiry() {
    for (response, requests) in [
        (json!({"access_token": token(&json!({})), "expires_in": 0}), 1),
        (json!({"id_token": token(&json!({}))}), 1),
        (json!({"access_token": token(&json!({"exp": -1})), "expires_in": 3000}), 2),
        (json!({"access_token": "opaque", "expires_in": "3000"}), 1),
    ] {
        let provider = Provider::start(response);
        let login = login(&provider.url, SECRET, "").unwrap();
        assert_eq!(login.begin("").unwrap().1, login.begin("").unwrap().1);
        assert_eq!(provider.requests().len(), requests);
    }
}

#[test]
fn a_rejection_has_the_reason_and_is_not_retried() {
    for status in [200, 400] {
        let provider = provider();
        provider.respond(status, json!({"error": "invalid_client", "error_description": "not\na+secret"}));
        let error = login(&provider.url, SECRET, "").unwrap().begin("").err().unwrap().to_string();
        assert!(error.ends_with(": invalid_client: not ***"), "{error}");
        assert_eq!(provider.requests().len(), 1);
    }
}

#[test]
fn the_secret_and_the_scope_are_encoded_on_request() {
    for (encodes, basic, scope) in [(false, "aWQ6YStzZWNyZXQ=", "a"), (true, "aWQ6YSUyQnNlY3JldA==", "a&audience=b")] {
        let provider = provider();
        let settings = format!("~header.urlencode={encodes}|~scope=a&audience=b");
        login(&provider.url, SECRET, &settings).unwrap().begin("").unwrap();
        assert!(provider.requests()[0].contains(basic));
        assert_eq!(forms(&provider)[0]["scope"], scope);
    }
}

#[test]
fn each_attempt_signs_a_new_assertion_in_place_of_the_secret() {
    let (server, _) = start(&Provider::start(jwks("rsa")).url, "");
    let template = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&template, r#"{"header": {"x5t": "t", "alg": "none"}, "payload": {"sub": "bob", "exp": 1}}"#)
        .unwrap();
    for (algorithm, key) in [("RS256", "rsa-pkcs1"), ("ES256", "ec"), ("ES256", "ec-sec1"), ("ES256", "ec-3des")] {
        let settings = format!(
            "|algorithm={algorithm}|private.key.file=@{key}.key|private.key.passphrase=key-secret|template.file={}\
             |claim.iss=idp|claim.sub=alice|claim.aud=first|claim.exp.seconds=2000|claim.jti.include=true",
            template.path().display()
        );
        let provider = provider();
        provider.failures.lock().unwrap().push(429);
        login(&provider.url, SECRET, &settings.replace('|', "|~assertion.")).unwrap().begin("").unwrap();
        assert!(!provider.requests()[0].contains("Basic "));
        let [first, second] = forms(&provider).try_into().unwrap();
        assert_eq!([&first["grant_type"], &first["client_id"]], ["client_credentials", "id"]);
        let jwt = &first["client_assertion"];
        assert_eq!(part(jwt, 0), json!({"x5t": "t", "alg": algorithm, "typ": "JWT"}));
        assert_ne!(part(jwt, 1)["jti"], part(&second["client_assertion"], 1)["jti"]);
        assert_eq!(attempt(&server, format!("n,,\x01auth=Bearer {jwt}\x01\x01")), Ok(("bob".into(), 2)));
    }
}

#[test]
fn the_jwt_bearer_grant_sends_the_current_file() {
    let provider = provider();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "a.b.c").unwrap();
    let settings =
        format!("~jwt.retriever.class={PACKAGE}.JwtBearerJwtRetriever|~assertion.file={}", file.path().display());
    let login = login(&provider.url, SECRET, &settings).unwrap();
    std::fs::write(&file, "d.e.f\n").unwrap();
    login.begin("").unwrap();
    let expected = json!([{"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer", "assertion": "d.e.f"}]);
    assert_eq!(json!(forms(&provider)), expected);
}

#[test]
fn an_unusable_assertion_is_rejected_before_any_request() {
    let url = provider().url;
    for (setting, expected) in [
        ("claim.sub=a", "private.key.file: it is needed"),
        ("private.key.file=@ec.key", "RS256 needs an RSA key"),
        ("private.key.file=@ec-3des.key", "passphrase is wrong or missing"),
        ("private.key.file=<ec.key", "cannot read the file"),
        ("file=@ec.key", "does not contain a JWT"),
        ("template.file=@ec.key", "expected JSON"),
        ("claim.nbf.seconds=3601", "the maximum is 3600"),
    ] {
        let error = login(&url, "", &format!("~assertion.claim.iss=a|~assertion.{setting}")).err().unwrap().to_string();
        assert!(error.contains(expected) && !error.contains("BEGIN"), "{error}");
    }
}
