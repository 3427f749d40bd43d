//! Profiles, leading flags, completion, and the diagnosis of timeouts.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::*;

/// Runs a command, checks its exit code, and returns its standard output and standard error.
#[track_caller]
pub(super) fn outputs(command: &mut Command, code: i32) -> (String, String) {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {output:?}");
    (String::from_utf8_lossy(&output.stdout).into(), String::from_utf8_lossy(&output.stderr).into())
}

#[test]
fn a_profile_selects_the_cluster_and_the_default_one_never_applies_to_another() {
    let (one, other, home) = (server(), server(), tempfile::tempdir().unwrap());
    run(&one, "topic create first");
    // MILENA_BOOTSTRAP_SERVERS names `other`, unless `variables` clears it.
    let milena = |line: &str, variables: &[(&str, &str)], code| {
        outputs(command(&other, line).env("XDG_CONFIG_HOME", home.path()).envs(variables.to_vec()), code)
    };
    milena(
        &format!("profile set a bootstrap.servers={} ssl.key.password=hush linger.ms=1s typo=1", one.addr()),
        &[],
        0,
    );
    let (topics, log) = milena("--profile a -v topic list", &[], 0);
    assert!(topics.contains("first") && log.contains("typo in profile a has no effect"), "{log}");
    assert!(log.contains("profile: a") && log.contains("connected") && !log.contains("hush"), "{log}");
    assert!(milena("topic list", &[("MILENA_PROFILE", "a")], 0).0.contains("first"));
    assert!(!milena("topic list --profile a {at}", &[], 0).0.contains("first"));

    milena("profile use a", &[], 0);
    let unset = [("MILENA_BOOTSTRAP_SERVERS", "")];
    assert!(milena("topic list", &unset, 0).0.contains("first"));
    assert_eq!(milena("{at} -o json topic list", &unset, 0), ("[]\n".into(), String::new()));
    assert_eq!(milena("topic list -o json", &[], 0), ("[]\n".into(), String::new()));

    let file = home.path().join("milena/profiles/a.properties");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    milena(&format!("profile set b --from-file {}", file.display()), &[], 0);
    milena("profile unset b bootstrap.servers typo linger.ms", &[], 0);
    assert_eq!(milena("profile describe b", &[], 0).0, "NAME              VALUE\nssl.key.password  (secret)\n");
    milena("profile delete a", &[], 0);
    assert!(milena("profile list", &[], 0).0.contains("\nb        false"));
    milena("topic list --profile a", &[], 4);
    milena("profile set ../a a=1", &[], 2);
}

#[test]
fn connection_options_have_their_own_heading() {
    for line in ["-h", "consume -h", "topic create -h"] {
        let (help, _) = outputs(isolated(binary()).args(line.split(' ')), 0);
        let section = help.split_once("Connection options:").unwrap().1.split("\n\n").next().unwrap();
        assert!(section.contains("--bootstrap-server") && section.matches(" --").count() == 6, "{help}");
    }
}

#[test]
fn bash_completes_names_from_the_cluster_on_the_command_line() {
    let (server, other) = (server(), server());
    run(&server, "topic create orders returns");
    run(&server, "group reset billing b;ls --topic orders --to earliest --execute");
    let script = run(&server, "completion bash --names")
        + r#"COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); _clap_complete_milena milena "${!#}"; echo "${COMPREPLY[*]}""#;
    let directory = Path::new(binary()).parent().unwrap();
    for (line, expected) in [
        ("{at} consume or", "orders"),
        ("group describe {at} b", "billing"),
        ("consume {at} orders --group = b", "billing"),
        ("config {at} set topic re", "returns"),
        ("{at} group la", "lag"),
    ] {
        let line = line.replace("{at}", &format!("--timeout 60 -b {}", server.addr())).replace(':', " : ");
        let mut bash = isolated("/bin/bash");
        bash.env("PATH", directory).env("MILENA_BOOTSTRAP_SERVERS", other.addr().to_string());
        let (names, errors) = outputs(bash.args(["-c", &script, "bash", "milena"]).args(line.split(' ')), 0);
        assert_eq!((names.trim(), &*errors), (expected, ""), "{line}");
    }
}

#[test]
fn a_timeout_names_an_unreachable_advertised_address() {
    // A port that is reserved and refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (mut server, address) = (server(), socket.local_addr().unwrap());
    topic(&server, "t", 1, "one\n");
    server.stop().unwrap();
    server.set("advertised.listeners", &format!("PLAINTEXT://{address}")).unwrap();
    server.start().unwrap();
    let cause = format!("Cannot reach the advertised address {address} of broker 1 (Connection refused");
    let produce = "produce t --file - -X request.timeout.ms=5s -X delivery.timeout.ms=6s";
    // The timeout also limits the connection to the bootstrap server, so it cannot be short.
    let check = |line| nodes::assert_output(&server, &format!("{line} --timeout 5"), 3, &cause);
    std::thread::scope(|scope| {
        for line in ["consume t -e", "offsets t", "group lag", produce] {
            scope.spawn(move || check(line));
        }
    });
}

#[test]
fn every_duration_takes_a_unit_or_a_bare_number() {
    let dir = tempfile::tempdir().unwrap();
    let address = format!("127.0.0.1:{}", milena_testkit::ports::free());
    let arguments = format!("--listen {address} --override log.roll.ms=5m");
    let _node = nodes::Process::spawn(dir.path(), &arguments).ready();
    let server = nodes::at(&address);

    for flag in ["topic list --timeout", "cluster health --wait", "txn list --longer-than"] {
        run(&server, &format!("{flag} 5m"));
        run(&server, &format!("{flag} 300"));
        nodes::assert_output(&server, &format!("{flag} soon"), 2, "a duration such as");
    }

    let configs = run(&server, "config describe broker 1 --all");
    assert!(configs.lines().any(|line| line.starts_with("log.roll.ms ") && line.contains(" 300000 ")), "{configs}");
}
