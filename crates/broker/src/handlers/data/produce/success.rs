//! Encodes the usual Produce response, in which every batch has succeeded, directly from the plan. Building the generated
//! message first would add about a twelfth to the instructions of a small request.

use milena_protocol::{EncodeError, ErrorCode, Writer};

use super::check::FIRST_TOPIC_ID_VERSION;
use super::plan::{Plan, ProducePart, Request};

const FIRST_LOG_START_VERSION: i16 = 5;
const FIRST_RECORD_ERRORS_VERSION: i16 = 8;
const FIRST_FLEXIBLE_VERSION: i16 = 9;

/// Whether the response has no error, no repeated topic or partition, and no entry in the request log.
pub(super) fn applies(request: &Request, plan: &Plan) -> bool {
    request.logged.is_none()
        && plan.parts(request).iter().all(ProducePart::is_accepted)
        && plan.topics(request).iter().enumerate().all(|(at, topic)| topic.response_index == at)
}

/// Encodes the response with its header.
pub(super) fn encode(request: &Request, plan: &Plan, writer: &mut Writer) -> Result<(), EncodeError> {
    let version = request.version;
    let is_flexible = version >= FIRST_FLEXIBLE_VERSION;

    writer.i32(request.correlation_id);
    no_tagged_fields(writer, is_flexible);

    array_length(writer, is_flexible, request.topics.len());
    for topic in plan.topics(request) {
        if version >= FIRST_TOPIC_ID_VERSION {
            writer.uuid(topic.id);
        } else {
            writer.string(is_flexible, topic.name.as_str())?;
        }

        array_length(writer, is_flexible, topic.parts.len());
        for part in &plan.parts[topic.parts.clone()] {
            writer.i32(part.index);
            writer.i16(ErrorCode::NONE.0);
            writer.i64(part.base_offset);
            writer.i64(part.append_time);
            if version >= FIRST_LOG_START_VERSION {
                writer.i64(part.log_start_offset);
            }
            if version >= FIRST_RECORD_ERRORS_VERSION {
                // The response has no record errors and no error message.
                array_length(writer, is_flexible, 0);
                writer.opt_string(is_flexible, None)?;
            }
            no_tagged_fields(writer, is_flexible);
        }
        no_tagged_fields(writer, is_flexible);
    }

    writer.i32(request.throttle_ms);
    no_tagged_fields(writer, is_flexible);
    Ok(())
}

/// The length fits, because the request had an array that was at least as long.
#[inline]
fn array_length(writer: &mut Writer, is_flexible: bool, length: usize) {
    if is_flexible { writer.uvarint(length as u32 + 1) } else { writer.i32(length as i32) }
}

#[inline]
fn no_tagged_fields(writer: &mut Writer, is_flexible: bool) {
    if is_flexible {
        writer.uvarint(0);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use milena_api::{Header, write_response};
    use milena_net::Outgoing;
    use milena_protocol::{ApiKey, Uuid};

    use super::super::plan::{Topic, TopicName};
    use super::super::reply;
    use super::*;

    /// Two topics, of which one has an array length of two bytes.
    fn plan() -> Plan {
        let topic = |response_index, name: &str, parts| Topic {
            name: TopicName::Unknown(name.to_owned()),
            id: "AAECAwQFBgcICQoLDA0ODw".parse::<Uuid>().unwrap(),
            parts,
            response_index,
        };
        let part = |index| ProducePart {
            base_offset: 1000 + i64::from(index),
            append_time: 2000,
            log_start_offset: 3000,
            ..ProducePart::new(0, 0..0, index, Err(ErrorCode::NONE))
        };
        let topics = vec![topic(0, "one", 0..1), topic(1, "many", 1..200)];
        Plan { requests: Vec::new(), topics, parts: (0..200).map(part).collect(), append_cost: 0 }
    }

    fn request(version: i16) -> Request {
        Request {
            version,
            correlation_id: 7,
            acks: 1,
            timeout: Duration::ZERO,
            throttle_ms: 9,
            transactional_id: None,
            topics: 0..2,
            parts: 0..200,
            logged: None,
        }
    }

    #[test]
    fn every_version_has_the_bytes_of_the_generated_message() {
        let newest = milena_protocol::apis().find(|api| api.key == ApiKey::PRODUCE).unwrap().stable_max();
        let plan = plan();
        for request in (3..=newest).map(request) {
            let mut expected = Outgoing::new();
            let mut writer = Writer::over(expected.bytes.clone());
            let header = Header::new(ApiKey::PRODUCE, request.version, request.correlation_id, None);
            write_response(&header, &mut expected, &reply::message(&request, &plan)).unwrap();
            encode(&request, &plan, &mut writer).unwrap();
            assert_eq!(writer.into_bytes(), expected.bytes, "v{}", request.version);
        }
    }

    #[test]
    fn errors_and_repeats_need_the_generated_message() {
        let applies_after = |change: fn(&mut Plan)| {
            let mut plan = plan();
            change(&mut plan);
            applies(&request(9), &plan)
        };
        assert!(applies_after(|_| {}));
        assert!(!applies_after(|plan| plan.parts[199].fail(ErrorCode::CORRUPT_MESSAGE, None)));
        assert!(!applies_after(|plan| plan.parts[1].replaced = true));
        assert!(!applies_after(|plan| plan.topics[1].response_index = 0));
    }
}
