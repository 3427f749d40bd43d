//! Keys and passwords that are pasted in the wrong way or place.

use super::*;

/// Runs `line` with `text` in place of `TEXT` and in the file `pasted`, and returns both outputs.
fn printed(files: &Files, line: &str, text: &str) -> String {
    let mut command = command(&at("127.0.0.1:0"), "");
    command.args(line.split(' ').map(|word| word.replace("TEXT", text)));
    files.write("pasted", text);
    files.write("milena/profiles/p.properties", text);
    let output = command.current_dir(&files.0).env("XDG_CONFIG_HOME", files.0.path()).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn no_command_prints_a_pasted_secret() {
    let files = Files::new();
    fs::create_dir_all(files.0.path().join("milena/profiles")).unwrap();
    let key = fs::read_to_string(expand("@/rsa-pkcs1.key")).unwrap();
    let body = Vec::from_iter(key.lines().filter(|line| !line.starts_with('-')).map(|it| it.trim_end_matches('=')));
    let check = |line: &str, text: &str| {
        let shown = printed(&files, line, text);
        let has_secret = body.iter().chain(&["s3c"]).any(|secret| shown.contains(secret));
        assert!(!shown.is_empty() && !has_secret, "{line}: {shown}");
    };
    let jaas = expand("{plain}\nusername=\"a\"\npassword=\"s3c s3c\"\nuser_b=s3c;");
    for secret in [&key, &key.replace('\n', " "), &body.join("\n"), &jaas, &jaas.replace('\n', " ")] {
        for line in [
            "start -c pasted",
            "doctor --config pasted",
            "profile describe p",
            "profile set q --from-file pasted",
            "topic list --command-config pasted",
            "kafka-topics --bootstrap-server 127.0.0.1:0 --list --command-config pasted",
            "kafka-features --bootstrap-server 127.0.0.1:0 --command-config pasted describe",
        ] {
            check(line, &format!("ssl.keystore.key={secret}\nrequest.timeout.ms={secret}\nssl.key.password=\ns3c"));
        }
        for line in
            ["start --override node.id=TEXT", "topic list TEXT", "topic list --timeout=TEXT", "kafka-storage TEXT"]
        {
            check(line, secret);
        }
    }
    for line in [
        "start --override node.id=x --override ssl.kye=s3c",
        "start --override ssl.key.password:s3c",
        "start --override ssl.key.password= s3c",
        "profile set q ssl.key.password=a s3c",
    ] {
        check(line, "");
    }
}

#[test]
fn the_log_hides_a_key_in_the_wrong_dynamic_setting() {
    let files = Files::new();
    let server = files.format_single("PLAINTEXT", "");
    let mut node = files.spawn(1).ready();
    let key = fs::read_to_string(expand("@/ec.key")).unwrap();
    let change = files.write("change", &format!("ssl.provider={}", key.replace('\n', "\\n")));
    run(&server, &format!("kafka-configs {{at}} --broker 1 --alter --add-config-file {change}"));
    node.line("Changed config of broker 1");
    assert!(!node.log().contains(key.lines().nth(2).unwrap()));
}
