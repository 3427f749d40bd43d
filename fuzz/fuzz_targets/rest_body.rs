//! The body of a produce request over HTTP, in each format without a schema.
#![no_main]

const BODY: &[u8] = br#"{"records":[{"key":"YQ==","value":"YQ\u003d=","partition":0,"timestamp":1,"headers":[{"key":"h","value":"YQ=="}]}]}"#;

libfuzzer_sys::fuzz_target!(
    init: assert_eq!(milena_rest::parse_for_fuzzing(BODY), 3),
    |data: &[u8]| {
        let [mut edits, ..] = milena_fuzz::Edits::parse(data);
        for body in [data, &edits.bytes(BODY), &[br#"{"records":[{"value":"#, data, b"}]}"].concat()] {
            milena_rest::parse_for_fuzzing(body);
        }
    }
);
