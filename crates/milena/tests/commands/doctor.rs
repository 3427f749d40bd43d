//! `milena doctor` against an unhealthy broker.

use super::*;

#[test]
fn a_partition_that_rejects_writes_is_an_error_until_a_write_succeeds() {
    // Beyond this file size a write fails with EFBIG, which does not take the log directory offline.
    let limited = ["sh", "-c", "trap '' XFSZ; ulimit -f 200; exec \"$@\"", "sh"];
    let server = Options::new(Kind::Milena(env!("CARGO_BIN_EXE_milena").into())).under(&limited).start().unwrap();
    topic(&server, "t", 2, "one\n");
    let batch = milena_testkit::batch::Batch::of(40_000, 1_700_000_000_000).build();
    let partitions = json!([{"index": 0, "records": milena_testkit::wire::base64(&batch)}]);
    let request = json!({"acks": 1, "timeoutMs": 1000, "topicData": [{"name": "t", "partitionData": partitions}]});
    let response = milena_testkit::client::RawClient::connect(server.addr()).unwrap().call("Produce", 9, &request);
    assert_eq!(response.unwrap()["responses"][0]["partitionResponses"][0]["errorCode"], 56);

    let output = command(&server, "doctor").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("rejected by t-0 (t-0: writing ") && text.contains("File too large"), "{text}");
    produce(&server, "t -p 0", "two\n");
    assert!(!run(&server, "doctor").contains("rejected by"));
}
