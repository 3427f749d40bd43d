//! `milena doctor` against an unhealthy broker.

use milena_testkit::requests::Produce;

use super::*;

#[test]
fn a_partition_that_rejects_writes_is_an_error_until_a_write_succeeds() {
    // Beyond this file size a write fails with EFBIG, which does not take the log directory offline.
    let limited = ["sh", "-c", "trap '' XFSZ; ulimit -f 200; exec \"$@\"", "sh"];
    let server = Options::new(Kind::Milena(env!("CARGO_BIN_EXE_milena").into())).under(&limited).start().unwrap();
    topic(&server, "t", 2, "one\n");
    let batch = milena_testkit::batch::Batch::of(40_000, 1_700_000_000_000).build();
    let response = Produce::new("t", 0, &batch).set("acks", 1).call(&mut server.client().unwrap(), 9);
    assert_eq!(response.unwrap()["errorCode"], 56);

    let output = command(&server, "doctor").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("rejected by t-0 (t-0: writing ") && text.contains("File too large"), "{text}");
    produce(&server, "t -p 0", "two\n");
    assert!(!run(&server, "doctor").contains("rejected by"));
}
