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

#[test]
fn references_in_dynamic_stores_are_resolved_at_each_start_and_never_shown() {
    let files = Files::new();
    let class = "org.apache.kafka.common.config.provider.FileConfigProvider";
    let server = files.format_single("SSL", &format!("config.providers=f\nconfig.providers.f.class={class}"));
    let values = files.write("values", "store=@/rsa-legacy.p12\npassword=store-secret");
    let node = files.spawn(1).ready();
    let configs = format!("kafka-configs {{at}} {} --broker 1", files.client("admin", ""));
    let prefix = "listener.name.l.ssl.keystore";
    let alter = format!("{configs} --alter --add-config {prefix}.password=${{f:values:password}},{prefix}.location");
    assert_output(&server, &format!("{alter}=${{f:values:password}}"), 1, "The broker logs the cause");
    run(&server, &format!("{alter}=${{f:values:store}}"));
    let pinned = format!("user list {}", files.client("pinned", "ssl.truststore.location=@/rsa.crt"));
    await_output(&server, &pinned, 0, "admin");
    node.stop();

    let node = files.spawn(1).ready();
    assert_output(&server, &pinned, 0, "admin");
    let described = run(&server, &format!("{configs} --describe --all"));
    assert!(described.contains("${f:values:store}") && !described.contains("rsa-legacy"), "{described}");
    node.stop();
    fs::remove_file(values).unwrap();
    files.spawn(1).exits(1, "its reference cannot be resolved");
}
