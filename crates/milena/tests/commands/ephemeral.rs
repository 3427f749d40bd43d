//! `milena start --ephemeral`.

use std::path::Path;

use milena_testkit::scrape::get;

use super::*;

fn ephemeral(options: &[&str]) -> Command {
    let mut command = isolated(binary());
    command.args(["start", "--ephemeral"]).args(options);
    command
}

fn start(command: &mut Command) -> (Child, Value) {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let addresses = lines(&mut child, 1)[0].parse().unwrap();
    (child, addresses)
}

fn page(url: &Value, path: &str) -> String {
    get(url.as_str().unwrap().trim_start_matches("http://"), path).unwrap().1
}

fn has_data(addresses: &Value) -> bool {
    Path::new(addresses["data_dir"].as_str().unwrap()).exists()
}

#[test]
fn several_run_at_once_show_their_version_and_leave_nothing() {
    let version = env!("CARGO_PKG_VERSION");
    let all = [&[][..], &[], &["--nodes", "3"]].map(|options| start(&mut ephemeral(options)));
    for ((child, addresses), nodes) in all.into_iter().zip([1, 1, 3]) {
        let servers = addresses["bootstrap_servers"].as_str().unwrap();
        assert_eq!(servers.split(',').count(), nodes);
        wait_until("the version of each broker", || {
            let described = isolated(binary()).args(["cluster", "describe", "-o", "json", "-b", servers]).output();
            let cluster: Value = serde_json::from_slice(&described.unwrap().stdout).unwrap();
            (0..nodes).all(|at| cluster["brokers"][at]["version"] == version)
        });
        for path in ["/", "/broker?id=1"] {
            wait_until(path, || page(&addresses["console_url"], path).contains(&format!(">{version}<")));
        }
        assert_eq!(page(&addresses["schema_registry_url"], "/subjects"), "[]");
        assert!(has_data(&addresses));
        let output = terminate(child);
        assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
        assert!(!has_data(&addresses));
    }
}

#[test]
fn it_ends_with_its_parent_and_deletes_only_its_own_directory() {
    let given = tempfile::tempdir().unwrap();
    for options in
        [&[][..], &["--nodes", "3", "--config", "/dev/null"], &["--data-dir", given.path().to_str().unwrap()]]
    {
        let script = r#""$0" start --ephemeral "$@" & wait"#;
        let (mut parent, addresses) = start(Command::new("sh").args(["-c", script, binary()]).args(options));
        parent.kill().unwrap();
        // The node has the other end of the pipe.
        let reader = std::thread::spawn(|| parent.wait_with_output());
        wait_until("the node to end", || reader.is_finished());
        assert_eq!(has_data(&addresses), options.contains(&"--data-dir"));
    }
    assert!(given.path().join("meta.properties").exists());
}

#[test]
fn it_ends_if_nobody_reads_its_addresses() {
    for options in [&[][..], &["--nodes", "3"]] {
        let temp = tempfile::tempdir().unwrap();
        let child = ephemeral(options).env("TMPDIR", temp.path()).stdout(closed_pipe()).stderr(Stdio::piped()).spawn();
        let output = finish(child.unwrap());
        assert!(String::from_utf8_lossy(&output.stderr).contains("printing the addresses"), "{output:?}");
        assert_eq!(temp.path().read_dir().unwrap().count(), 0);
    }
}

#[test]
fn it_stops_in_order_if_nobody_reads_its_addresses() {
    for (options, node) in [(&[][..], ""), (&["--nodes", "3"], "node-1")] {
        let dir = tempfile::tempdir().unwrap();
        let mut command = ephemeral(options);
        command.arg("--data-dir").arg(dir.path()).stdout(closed_pipe()).stderr(Stdio::piped());
        let output = finish(command.spawn().unwrap());
        assert!(dir.path().join(node).join(".kafka_cleanshutdown").exists(), "{output:?}");
    }
}

fn broker_at(addresses: &Value) -> Server {
    nodes::at(addresses["bootstrap_servers"].as_str().unwrap().split(',').next().unwrap())
}

#[test]
fn the_variables_of_another_node_lead_no_client_there() {
    let other = server();
    topic(&other, "t", 1, "real\n");
    let listener = format!("PLAINTEXT://{}", other.addr());
    let temp = tempfile::TempDir::with_prefix("a,b").unwrap();
    let variables = [
        ("KAFKA_ADVERTISED_LISTENERS", listener.clone()),
        ("KAFKA_LISTENERS", listener),
        ("KAFKA_PROCESS_ROLES", "broker".to_owned()),
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", format!("7@{}", other.addr())),
        ("KAFKA_METADATA_LOG_DIR", other.data_dir().display().to_string()),
    ];

    for (options, variables) in [(&[][..], &variables[..1]), (&[], &variables), (&["--nodes", "1"], &variables)] {
        let (child, addresses) = start(ephemeral(options).envs(variables.to_vec()).env("TMPDIR", temp.path()));
        assert!(!addresses["data_dir"].as_str().unwrap().contains(','));
        topic(&broker_at(&addresses), "t", 1, "a\nb\n");
        assert_eq!([end_offset(&broker_at(&addresses)), end_offset(&other)], [2, 1]);
        terminate(child);
    }
}

#[test]
fn variables_that_name_its_own_address_apply() {
    let address = format!("127.0.0.1:{}", milena_testkit::ports::free());
    let variables = ["KAFKA_LISTENERS", "KAFKA_ADVERTISED_LISTENERS"].map(|it| (it, format!("PLAINTEXT://{address}")));

    let (child, addresses) = start(ephemeral(&[]).envs(variables));
    terminate(child);
    assert_eq!(addresses["bootstrap_servers"], address);
}

#[test]
fn the_variables_of_a_container_may_name_a_port_of_its_host() {
    let [inside, outside] = [(); 2].map(|()| format!("127.0.0.1:{}", milena_testkit::ports::free()));
    let variables = [
        ("MILENA_IN_IMAGE", "1".to_owned()),
        ("KAFKA_LISTENERS", format!("PLAINTEXT://{inside}")),
        ("KAFKA_ADVERTISED_LISTENERS", format!("PLAINTEXT://{outside}")),
    ];

    let (child, _) = start(ephemeral(&["--no-registry"]).envs(variables));
    let connected = std::net::TcpStream::connect(&inside);
    terminate(child);
    connected.unwrap();
}

#[test]
fn it_may_advertise_a_proxy_but_not_another_broker() {
    let mut other = server();
    let listener = format!("PLAINTEXT://{}", other.addr());
    let options = ["--override", &format!("advertised.listeners={listener}")];

    let output = finish(ephemeral(&options).stderr(Stdio::piped()).spawn().unwrap());
    assert!(String::from_utf8_lossy(&output.stderr).contains("to another broker"), "{output:?}");
    let in_process = || drop(milena::testing::Broker::options().set("advertised.listeners", &listener).start());
    let message = std::panic::catch_unwind(in_process).unwrap_err().downcast::<String>().unwrap();
    assert!(message.contains("to another broker"), "{message}");

    other.stop().unwrap();
    let _proxy = std::net::TcpListener::bind(other.addr()).unwrap();
    assert!(terminate(start(&mut ephemeral(&options)).0).status.success());
}
