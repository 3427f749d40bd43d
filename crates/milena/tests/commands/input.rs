//! Input files as editors, spreadsheets and shells write them.

use std::io::{Seek, SeekFrom};

use super::*;

/// UTF-16 with a byte order mark and CRLF, as PowerShell's `>` writes it.
fn powershell(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Runs a command with `content` as its standard input, a regular file that `{file}` also names. Returns the exit code
/// and both outputs, with the path replaced by `FILE`.
fn with_file(server: &Server, line: &str, content: &[u8]) -> (i32, String) {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, content).expect("the file is written");
    let path = file.path().display().to_string();
    let output = command(server, &line.replace("{file}", &path)).stdin(file.reopen().expect("a file")).output();
    let output = output.expect("milena runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).replace(&path, "FILE");
    (output.status.code().expect("no signal"), text)
}

#[track_caller]
fn assert_exits((code, text): (i32, String), expected_code: i32, expected_text: &str) {
    assert!(code == expected_code && text.contains(expected_text), "exit code {code}: {text}");
}

#[test]
fn records_from_windows_files_equal_those_from_clean_ones() {
    let server = server();
    topic(&server, "t", 1, "");
    let inputs = [
        ("produce t -k :", "k:größe\n\nk:v\n"),
        (
            "produce t --format json",
            "{\"key\":\"k\",\"value\":\"größe\"}\n \n\u{feff}{\"key\":\"k\",\"value\":\"v\"}\n\n",
        ),
        ("kafka-console-producer {at} --topic t --reader-property parse.key=true", "k\tgröße\nk\tv\n"),
    ];
    for (line, text) in inputs {
        for content in [format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(), powershell(text)] {
            assert_exits(with_file(&server, line, &content), 0, "");
        }
    }
    assert_eq!(run(&server, r"consume t --from beginning -e -f %k=%s\n"), "k=größe\nk=v\n".repeat(6));
    let line = "kafka-producer-perf-test {at} --topic t --num-records 1 --throughput -1 --payload-file {file}";
    assert_exits(with_file(&server, line, &powershell("payload\n")), 0, "Number of records read: 1\n");
    assert_eq!(run(&server, "consume t -n 1 -e"), "payload\n");
}

#[test]
fn whole_files_and_raw_lines_keep_every_byte() {
    let server = server();
    topic(&server, "t", 1, "");
    let content = "\u{feff}a\r\n\r\n";
    for line in ["produce t --file {file}", "produce t --file -", "produce t --format raw", "produce t"] {
        assert_exits(with_file(&server, line, content.as_bytes()), 0, "written");
    }
    let expected = format!("[{content}][{content}][\u{feff}a\r][\r][a][]");
    assert_eq!(run(&server, "consume t --from beginning -e -f [%s]"), expected);
    assert_exits(with_file(&server, "produce t", b"a\rb\r"), 0, "warning: line 1: a CR without LF");
}

#[test]
fn a_record_keeps_its_last_cr_unless_the_input_is_a_windows_text_file() {
    let server = server();
    topic(&server, "t", 1, "a\nb\r\n");
    produce(&server, "t", "\0\r\nc\r\n");
    assert_eq!(run(&server, "consume t --from beginning -e -f [%s]"), "[a][b\r][\0\r][c\r]");
}

#[test]
fn bad_input_is_found_before_a_record_is_written() {
    let server = server();
    topic(&server, "t", 1, "");
    let long = format!("{}no key\n", format!("k:{}\n", "v".repeat(999)).repeat(600));
    assert_exits(with_file(&server, "produce t -k :", long.as_bytes()), 1, "line 601: missing \":\"");
    let large = format!("small\n{}\n", "x".repeat(2000));
    let limited = "produce t -X max.request.size=1000";
    assert_exits(
        with_file(&server, limited, large.as_bytes()),
        1,
        "line 2: the record is larger than max.request.size",
    );
    assert_exits(with_file(&server, &format!("{limited} -f /dev/zero"), b""), 1, "larger than max.request.size");
    assert_exits(with_file(&server, "produce t -f {file} -f {file}.none", b"v"), 4, "reading FILE.none: No such file");
    assert_exits(with_file(&server, "produce t -f {file} -f /", b"v"), 1, "reading /: Is a directory");
    assert_exits(with_file(&server, "produce t -f - -f -", b"v"), 2, "only once");
    let mut piped = command(&server, "produce t -k :").stdin(Stdio::piped()).spawn().expect("milena runs");
    piped.stdin.take().expect("a pipe").write_all(b"k:v\nno key\n").expect("stdin is open");
    assert_eq!(piped.wait_with_output().expect("the process exits").status.code(), Some(1));
    assert_eq!(end_offset(&server), 0);
}

#[test]
fn standard_input_is_read_from_where_the_shell_left_it() {
    let server = server();
    topic(&server, "t", 1, "");
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(b"header\nrow\n").expect("the file is written");
    file.seek(SeekFrom::Start(7)).expect("a file");
    assert!(command(&server, "produce t").stdin(file).output().expect("milena runs").status.success());
    assert_eq!(run(&server, "consume t --from beginning -e"), "row\n");
}

#[test]
fn offsets_are_reset_from_a_whole_file_or_not_at_all() {
    let server = server();
    topic(&server, "t", 1, "a\nb\nc\n");
    let reset = "kafka-consumer-groups {at} --reset-offsets --group a,b --group q\"uo --execute";
    let from = |content: &[u8]| with_file(&server, &format!("{reset} --from-file {{file}}"), content);
    let committed = || ["a,b", "q\"uo"].map(|name| group(&server, name).0);
    let exported = run(&server, &format!("{reset} --topic t --to-offset 1 --export"));
    assert_eq!(exported, "\"a,b\",t,0,1\n\"q\"\"uo\",t,0,1\n\n");
    let piped = with_file(&server, &format!("{reset} --from-file -"), &powershell(&exported.replace(",1", ", 2")));
    assert_exits(piped, 0, "NEW-OFFSET");
    assert_eq!(committed(), [2, 2]);
    // The exit codes are those of Kafka's tool.
    for (row, code, message) in [
        ("t,0,x", 0, "FILE: line 2: offset `x` is not a plain integer"),
        ("t,9,0", 0, "\"t-9\" do not exist\n\tat FILE: line 2\n"),
        ("none,0,0", 0, "\tat FILE: line 2: topic none\n"),
        ("t,0,-1", 1, "Invalid negative offset\n"),
    ] {
        assert_exits(from(format!("\"a,b\",t,0,0\n\"q\"\"uo\",{row}\n").as_bytes()), code, message);
    }
    assert_eq!(committed(), [2, 2]);
    assert_exits(from(b"\"a,b\",t,0,0\n\"a,b\",t,0,3\n"), 0, "WARN: FILE: line 2: offset 3 replaces 0 for t-0\n");
    assert_eq!(committed(), [3, 2]);
}

#[test]
fn every_json_tool_reads_utf16_and_names_the_cause_of_a_failure() {
    let server = server();
    topic(&server, "t", 1, "a\nb\n");
    let json = r#"{"topics":[{"topic":"t"}],
        "partitions":[{"topic":"t","partition":0,"offset":1,"replicas":[1]}]}"#;
    for (tool, success) in [
        ("kafka-delete-records {at} --offset-json-file", "low_watermark: 1"),
        ("kafka-leader-election {at} --election-type preferred --path-to-json-file", "already elected"),
        ("kafka-reassign-partitions {at} --generate --broker-list 1 --topics-to-move-json-file", "Proposed"),
        ("kafka-reassign-partitions {at} --execute --reassignment-json-file", "Successfully started"),
    ] {
        let run = |path: &str, content: &[u8]| with_file(&server, &format!("{tool} {path}"), content);
        assert_exits(run("{file}", &powershell(json)), 0, success);
        assert_exits(run("-", format!("\u{feff}{json}").as_bytes()), 0, success);
        assert_exits(run("{file}", json.replace("[1]", "[1,]").as_bytes()), 1, "\tat FILE: line 2: column ");
        assert_exits(run("{file}", b"{\n\"\xfc\":1}"), 1, "\tat FILE: line 2: not valid UTF-8");
        assert_exits(run("/", b""), 1, "\tat /: Is a directory");
    }
}

#[test]
fn a_config_file_is_read_in_any_encoding_and_read_errors_name_their_cause() {
    let server = server();
    topic(&server, "t", 1, "");
    let add = |path: &str| {
        let line = format!("kafka-configs {{at}} --alter --topic t --add-config-file {path}");
        with_file(&server, &line, &powershell("retention.ms=12345\n"))
    };
    assert_exits(add("{file}"), 0, "Completed");
    assert!(run(&server, "topic describe t").contains("retention.ms=12345\n"));
    assert_exits(add("{file}.none"), 1, "NoSuchFileException: FILE.none");
    assert_exits(add("/"), 1, "java.io.IOException: /: Is a directory");
}

#[test]
fn property_flags_can_declare_a_provider_and_refer_to_it() {
    let server = server();
    topic(&server, "t", 1, "one\n");
    let class = "org.apache.kafka.common.config.provider.EnvVarConfigProvider";
    for (line, key) in [
        ("produce t", "linger.ms"),
        ("consume t -e", "fetch.min.bytes"),
        ("perf produce t -n 1", "linger.ms"),
        ("perf consume t", "fetch.min.bytes"),
        ("perf e2e t -n 1", "linger.ms"),
    ] {
        let line = format!("{line} -X config.providers=env -X config.providers.env.class={class} -X {key}=${{env:L}}");
        for (value, code) in [("1", 0), ("x", 2)] {
            let output = command(&server, &line).env("L", value).output().expect("milena runs");
            assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        }
    }
}

#[test]
fn a_client_file_sets_the_start_position_and_its_typos_get_a_warning() {
    let server = server();
    topic(&server, "t", 1, "first\n");
    let file = b"auto.offset.reset=earliest \nlinger.ms=5\ncompresion.type=zstd\n";
    for (flags, expected) in [("-e", "first\n"), ("-g g -c 1", "first\n"), ("-e --from end", "")] {
        let mut client_file = tempfile::NamedTempFile::new().unwrap();
        client_file.write_all(file).unwrap();
        let line = format!("consume t {flags} --command-config {}", client_file.path().display());
        let output = command(&server, &line).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{flags}");
        let warnings = String::from_utf8_lossy(&output.stderr);
        assert_eq!(warnings, "milena: warning: compresion.type in --command-config has no effect\n");
    }
}
