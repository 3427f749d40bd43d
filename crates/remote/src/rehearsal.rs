//! The ids of rehearsed topics. Such a topic reads the segments of another cluster's topic, and never changes them.
//!
//! Kafka and Milena give topics UUIDs of version 4, and a rehearsal gets the same one in version 8. Unlike a config or an
//! object, that mark cannot be lost, and outlasts the topic. A broker that does not know it finds no objects to harm.

use milena_protocol::Uuid;

/// The high half of this byte is the version.
const VERSION_AT: usize = 6;
const RANDOM: u8 = 4;
const REHEARSED: u8 = 8;

/// The id of a topic's rehearsal, or `None` if its own is not of version 4.
pub fn id_for(original: Uuid) -> Option<Uuid> {
    replace_version(original, RANDOM, REHEARSED)
}

/// Whether the id is that of a rehearsal.
pub fn is_rehearsed(topic_id: Uuid) -> bool {
    original(topic_id) != topic_id
}

/// The id in the keys of a topic's segments.
pub fn original(topic_id: Uuid) -> Uuid {
    replace_version(topic_id, REHEARSED, RANDOM).unwrap_or(topic_id)
}

fn replace_version(id: Uuid, from: u8, to: u8) -> Option<Uuid> {
    let mut bytes = id.to_bytes();
    (bytes[VERSION_AT] >> 4 == from).then(|| {
        bytes[VERSION_AT] ^= (from ^ to) << 4;
        Uuid::from_bytes(bytes)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_random_id_is_that_of_a_rehearsal() {
        for byte in 0..=u8::MAX {
            let id = Uuid::random(|bytes| bytes[1..].fill(byte));
            assert!(!is_rehearsed(id));
            let rehearsed = id_for(id).unwrap();
            assert!(is_rehearsed(rehearsed));
            assert_eq!(original(rehearsed), id);
            assert_eq!(id_for(rehearsed), None);
        }
    }
}
