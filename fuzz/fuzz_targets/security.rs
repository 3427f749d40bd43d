//! Arbitrary bytes as a key store, as JAAS options, as mapping rules, and as the messages of a SASL client.
#![no_main]

use std::sync::Arc;

use milena_security::sasl::{ScramAccount, ScramCredential};
use milena_security::{ListenerSpec, NodeSecurity, Protocol, SecuredListener};

const STORE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/security/tests/data/unprotected.p12");
const PACKAGE: &str = "org.apache.kafka.common.security";

fn listener(tls: bool, settings: &[(&str, &str)]) -> Option<Arc<SecuredListener>> {
    let spec = ListenerSpec { name: "L".into(), protocol: Protocol { tls, sasl: !tls }, accepts: true, target: None };
    let credential =
        || ScramCredential { salt: vec![1], stored_key: vec![2; 32], server_key: vec![3; 32], iterations: 4096 };
    let account = move || Some(ScramAccount::User(credential()));

    let node = NodeSecurity::new(vec![spec], &settings.iter().copied().collect());
    node.set_credentials(Box::new(move |_, _| account()));
    node.listener("L").ok()?
}

fn sasl(mechanism: &str, options: &str) -> Option<Arc<SecuredListener>> {
    let key = format!("listener.name.l.{}.sasl.jaas.config", mechanism.to_lowercase());
    let module = if mechanism == "OAUTHBEARER" { "oauthbearer.OAuthBearer" } else { "plain.Plain" };
    let jaas = format!("{PACKAGE}.{module}LoginModule required {options}");
    listener(false, &[("sasl.enabled.mechanisms", mechanism), (&key, &jaas)])
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let (path, text) =
        (std::env::temp_dir().join(format!("milena-fuzz-{}", std::process::id())), String::from_utf8_lossy(data));
    // As a mask over a valid store, the bytes also reach its inner structures.
    let masked =
        std::fs::read(STORE).unwrap().iter().enumerate().map(|(at, byte)| byte ^ data.get(at).unwrap_or(&0)).collect();
    for store in [data.to_vec(), masked] {
        std::fs::write(&path, store).unwrap();
        listener(true, &[("ssl.keystore.location", path.to_str().unwrap())]);
    }
    std::fs::remove_file(path).unwrap();
    listener(true, &[("ssl.keystore.location", STORE), ("ssl.principal.mapping.rules", &format!("RULE:{text}"))]);
    sasl("PLAIN", &text);
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "OAUTHBEARER"] {
        let server = Arc::clone(sasl(mechanism, "user_a=b unsecuredLoginStringClaim_sub=a;").unwrap().sasl().unwrap());
        let mut exchange = server.begin(mechanism).unwrap();
        let _ = data.split(|byte| *byte == b'\n').try_for_each(|message| server.step(&mut exchange, message).map(drop));
    }
});
