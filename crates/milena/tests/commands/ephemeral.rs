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
