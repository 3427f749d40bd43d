//! The terminal sessions of `docs/use/cli.md`, run from top to bottom against a broker: what the page shows is what a person
//! sees. `cargo xtask regenerate` writes the page's output anew; look at the difference.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use milena_testkit::batch::Batch;
use milena_testkit::requests::{Produce, create_topic};
use milena_testkit::server::{Kind, Options, Server};

/// What the sessions read.
const INPUTS: [(&str, &str); 6] = [
    ("headed.txt", "trace=abc,step=2|paid\n"),
    ("placed.json", r#"{"value":"far","partition":7}"#),
    ("lines.txt", "one\ntwo\nthree\n"),
    ("keyed.txt", "apples:3\npears:5\n"),
    ("mixed.txt", "apples:3\npears\n"),
    ("records.json", r#"{"key":"plums","value":{"count":7},"headers":{"trace":"abc"},"timestamp":1796119200000}"#),
];

fn page() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/use/cli.md")
}

/// A word as a shell hands it on.
fn unquoted(word: &str) -> &str {
    assert!(word.starts_with('\'') || !word.contains(['\\', '[', '*', '|']), "a shell would change {word}");
    word.trim_matches('\'')
}

/// What a command prints on both outputs, and its exit code when that is not 0.
fn run(server: &Server, line: &str) -> String {
    milena_testkit::wait::arm_watchdog();

    // The page has the port that everybody knows.
    let line = line.replace("localhost:9092", &server.addr().to_string());
    let (line, input) = line.split_once(" < ").map_or((&*line, None), |(line, name)| (line, Some(name)));
    let words: Vec<&str> = line.split_whitespace().map(unquoted).collect();
    let mut command = Command::new(env!("CARGO_BIN_EXE_milena"));
    let dir = tempfile::tempdir().expect("a temporary directory");
    for (name, content) in INPUTS {
        std::fs::write(dir.path().join(name), content).expect("the input file is written");
    }
    let open = |name| File::open(dir.path().join(name)).expect("an input of that name").into();
    command.current_dir(&dir).stdin(input.map_or(Stdio::null(), open));
    // By the name that it is called by, as through a link.
    command.arg0(words[0]).args(&words[1..]).env("MILENA_BOOTSTRAP_SERVERS", server.addr().to_string());
    // The user's profiles must not apply.
    command.env("XDG_CONFIG_HOME", dir.path()).env_remove("MILENA_PROFILE");
    let (reader, writer) = std::io::pipe().expect("a pipe");
    command.stdout(writer.try_clone().expect("a descriptor")).stderr(writer);
    let mut child = command.spawn().expect("the binary was built");
    // The command holds the pipe's other end until it is dropped.
    drop(command);
    let mut text = std::io::read_to_string(reader).expect("text");
    let status = child.wait().expect("the command exits");
    if !status.success() {
        text += &format!("[exit code {}]\n", status.code().unwrap_or(-1));
    }
    let text = text.replace(&server.addr().to_string(), "localhost:9092");
    normalize_disk_usage(&without_temporary_dir(&text))
}

/// Removes the warning of `doctor` that the test's broker has its data in a temporary folder.
fn without_temporary_dir(text: &str) -> String {
    let warning = regex_lite::Regex::new(r"(?m)^warning +paths +broker 1: the data directory .+\n +Unless .+\n");
    match warning.expect("a valid regex").replace(text, "") {
        rest if rest == text => text.to_owned(),
        rest => rest.replace(", 1 warning", ", 0 warnings").replace(", 2 warnings", ", 1 warning"),
    }
}

/// What `doctor` would say on the page's disk, however full this machine's is.
fn normalize_disk_usage(text: &str) -> String {
    let finding =
        r"(?m)^\w+ +(disk space +)\S+ on broker 1: \d+ % of \d{1,4}\.\d\d [KMGTP]iB are left\n( +Shorter .*\n)?";
    let finding = regex_lite::Regex::new(finding).expect("a valid regex");
    let sum = match finding.find(text).and_then(|found| found.as_str().split(' ').next()) {
        Some("error") => "1 error, 0 warnings\n[exit code 1]",
        Some("warning") => "0 errors, 1 warning",
        _ => "0 errors, 0 warnings",
    };
    let text = finding.replace(text, "ok       ${1}/var/lib/milena on broker 1: 62 % of 251.97 GiB are left\n");
    text.replace(sum, "0 errors, 0 warnings")
}

/// Without what is another each time: ids.
fn plain(text: &str) -> String {
    let is_id = |word: &str| {
        word.len() == 22
            && word.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_')
            && word.chars().any(|c| c.is_ascii_uppercase() || c.is_ascii_digit())
    };
    let mut out = String::new();
    for line in text.lines() {
        for word in line.split_inclusive(|c: char| !(c.is_ascii_alphanumeric() || c == '-' || c == '_')) {
            let end = word.trim_end_matches(|c: char| !(c.is_ascii_alphanumeric() || c == '-' || c == '_')).len();
            let (word, behind) = word.split_at(end);
            out.push_str(if is_id(word) { "ID" } else { word });
            out.push_str(behind);
        }
        // Blanks at the end of a line do not show.
        out.truncate(out.trim_end_matches(' ').len());
        out.push('\n');
    }
    out
}

/// The words of a measurement without its progress, rates and times: of a row only the first number, the records.
fn unmeasured(text: &str) -> Vec<&str> {
    let words = text.lines().filter(|line| !line.ends_with("/s")).flat_map(|line| line.split_whitespace().enumerate());
    words.map(|(index, word)| if index > 0 && word.parse::<f64>().is_ok() { "N" } else { word }).collect()
}

/// The words of a plan without the brokers' sizes, which depend on how the records were batched.
fn without_sizes(text: &str) -> Vec<String> {
    let size = regex_lite::Regex::new(r"[\d.]+ [KMG]iB").expect("a valid regex");
    size.replace_all(text, "SIZE").split_whitespace().map(str::to_owned).collect()
}

/// The words of an output without the ages of the page's records, which grow each day.
fn without_ages(text: &str) -> Vec<String> {
    let age = regex_lite::Regex::new(r#"\b\d+d(\d+h)?\b|"behind_ms": \d+"#).expect("a valid regex");
    age.replace_all(&plain(text), "AGE").split_whitespace().map(str::to_owned).collect()
}

/// Records that the sessions look at.
fn prepare(server: &Server) {
    let mut client = server.client().expect("a connection");
    create_topic(&mut client, "clicks", 2, &[]).expect("a topic");
    for (partition, count) in [(0, 3), (1, 2)] {
        let records = Batch::of(count, 1_796_119_200_000).build();
        let response = Produce::new("clicks", partition, &records).call(&mut client, 9).expect("a response");
        assert_eq!(response["errorCode"], 0, "{response}");
    }
}

#[test]
fn the_cli_page_shows_the_real_console_output() {
    let options = Options::new(Kind::Milena(env!("CARGO_BIN_EXE_milena").into()));
    // The page's records have a fixed time, which retention finds too old.
    let server = options.set("log.initial.task.delay.ms", "3600000").start().expect("a broker");
    prepare(&server);
    let documented = std::fs::read_to_string(page()).expect("docs/use/cli.md");
    let mut actual = String::new();
    let mut lines = documented.lines().peekable();
    let mut in_session = false;
    let mut differences = String::new();
    while let Some(line) = lines.next() {
        actual += &format!("{line}\n");
        if line.starts_with("```") {
            in_session = line == "```console";
        }
        let Some(command) = line.strip_prefix("$ ").filter(|_| in_session) else { continue };
        let mut shown = String::new();
        while let Some(line) = lines.next_if(|line| !line.starts_with("$ ") && !line.starts_with("```")) {
            shown += &format!("{line}\n");
        }
        let got = run(&server, command);
        // What differs only in ids, or in what was measured, stays as it is.
        let differs_only_in_figures = command.starts_with("milena perf ") && unmeasured(&got) == unmeasured(&shown)
            || command == "milena cluster rebalance" && without_sizes(&got) == without_sizes(&shown)
            || ["topic list", "group "].iter().any(|it| command.contains(it))
                && without_ages(&got) == without_ages(&shown);
        if differs_only_in_figures || plain(&got) == plain(&shown) {
            actual += &shown;
        } else {
            actual += &got;
            differences += &format!("{line}\n{got}");
        }
    }
    if milena_testkit::generated::is_regenerating() {
        std::fs::write(page(), &actual).expect("the page can be written");
        return;
    }
    assert!(actual == documented, "docs/use/cli.md is out of date; run `cargo xtask regenerate`:\n{differences}");
}
