//! OAUTHBEARER with Kafka's unsigned tokens.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use milena_security::sasl::{SaslServer, Step};
use milena_security::{ClientSecurity, Protocol};

use crate::sasl::run;
use crate::seeded::{assert_mixed, mutate, rounds};
use crate::{assert_invalid, node, properties};

const JAAS: &str = "sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
const HANDLER: &str = "sasl.server.callback.handler.class=\
    org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";

fn server(options: &str) -> Arc<SaslServer> {
    let settings =
        format!("sasl.enabled.mechanisms=OAUTHBEARER|{HANDLER}|listener.name.l.oauthbearer.{JAAS} {options};");
    let node = node("SASL_PLAINTEXT", None, &properties(&settings.replace('~', "unsecuredValidator")));
    Arc::clone(node.listener("L").unwrap().unwrap().sasl().unwrap())
}

fn attempt(validator: &str, options: &str) -> Result<String, Box<dyn std::error::Error>> {
    let settings = format!("sasl.mechanism=OAUTHBEARER|{JAAS} ~StringClaim_sub=alice {options};");
    let settings = properties(&settings.replace('~', "unsecuredLogin"));
    let login = ClientSecurity::new(Protocol { tls: false, sasl: true }, &settings)?.login.unwrap();
    Ok(run(&server(validator), &login, |message| message)?.0)
}

#[test]
fn the_jaas_options_build_and_check_the_claims() {
    for (validator, login, expected) in [
        ("", "~Extension_a=b ~NumberClaim_n='1.5'", "alice"),
        ("~PrincipalClaimName=name", "~StringClaim_name=bob", "bob"),
        ("~PrincipalClaimName=name", "", "(subject)"),
        ("~RequiredScope='a b'", "~ListClaim_scope=',b,c,a'", "alice"),
        ("~RequiredScope='a b'", "~StringClaim_scope=a", "(scope)"),
        ("", "~LifetimeSeconds='-1'", "(exp)"),
        ("~AllowableClockSkewMs='900000'", "~LifetimeSeconds='-1'", "alice"),
        ("", "~PrincipalClaimName=name", "unsecuredLoginStringClaim_name"),
        ("", "~NumberClaim_exp='1'", "reserved"),
    ] {
        let outcome = attempt(validator, login).unwrap_or_else(|error| error.to_string());
        assert!(outcome.contains(expected), "{validator} {login}: {outcome}");
    }
}

#[test]
fn only_a_well_formed_token_without_a_signature_logs_in() {
    let (server, claims) = (server(""), r#"{"sub":"a","iat":1e09,"exp":1e11}"#);
    let logs_in = |algorithm: &str, claims: &[u8], signature: &str| {
        let header = BASE64.encode(format!(r#"{{"alg":"{algorithm}"}}"#));
        let message = format!("n,,\x01auth=Bearer {header}.{}.{signature}\x01\x01", BASE64.encode(claims));
        matches!(server.step(&mut server.begin("OAUTHBEARER").unwrap(), message.as_bytes()), Ok(Step::Done { .. }))
    };
    assert!(logs_in("none", claims.as_bytes(), "") && !logs_in("none", claims.replace("09", "10").as_bytes(), ""));
    assert!(!logs_in("RS256", claims.as_bytes(), "") && !logs_in("none", claims.as_bytes(), "AA"));
    assert_mixed(rounds(1000).map(|mut rng| logs_in("none", &mutate(&mut rng, claims.as_bytes()), "")));
}

#[test]
fn the_login_module_of_another_mechanism_does_not_enable_unsigned_tokens() {
    let jaas = JAAS.replace("oauthbearer.OAuthBearer", "plain.Plain");
    let settings = format!("sasl.enabled.mechanisms=OAUTHBEARER|listener.name.l.oauthbearer.{jaas};");
    assert_invalid("SASL_PLAINTEXT", &settings, "needs OAuthBearerLoginModule");
}

#[test]
fn unsigned_tokens_need_their_handler_or_one_of_their_options() {
    let settings =
        |options| format!("sasl.enabled.mechanisms=OAUTHBEARER|listener.name.l.oauthbearer.{JAAS} {options};");
    for options in ["", "clientId=unsecured"] {
        assert_invalid("SASL_PLAINTEXT", &settings(options), "OAuthBearerUnsecuredValidatorCallbackHandler");
    }

    for options in ["unsecuredLoginStringClaim_sub=a", "unsecuredValidatorRequiredScope=a"] {
        let node = node("SASL_PLAINTEXT", None, &properties(&settings(options)));
        assert!(node.listener("L").unwrap().unwrap().sasl().unwrap().accepts_unsigned_tokens());
    }
}
