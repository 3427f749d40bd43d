//! The body of a produce request over HTTP, as lines, and in each format without a schema.
#![no_main]

const BODY: &[u8] = br#"{"records":[{"key":"YQ==","value":"YQ\u003d=","partition":0,"timestamp":1,"headers":[{"key":"h","value":"YQ=="}]}]}"#;
const ITEMS: &[u8] = br#"[{"records":{"key":"\u00fc"}}, {"records.key":["\/"]}, 1]"#;

libfuzzer_sys::fuzz_target!(
    init: assert_eq!(milena_rest::parse_for_fuzzing(BODY), 3),
    |data: &[u8]| {
        let [mut edits, ..] = milena_fuzz::Edits::parse(data);
        let as_key = [br#"{"records":[{"key":"#, data, b"}]}"].concat();
        for body in [data, &edits.bytes(BODY), &edits.bytes(ITEMS), &as_key, &[br#"{"records":[{"value":"#, data, b"}]}"].concat()] {
            milena_rest::parse_for_fuzzing(body);
        }
    }
);
