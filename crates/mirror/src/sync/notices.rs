//! What is not copied, and why.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;

pub(super) use milena_config::mirror::NoticeKind as Kind;

use crate::status::Notice;

/// Further notices of a kind are only counted, unless commands decide by them.
const MAX_PER_KIND: usize = 20;
/// The operator must read each of these before a failover, and an old primary may have many.
const MAX_LOCAL_ACLS: usize = 1000;
/// A text may quote a group id or an error of the source, each of which can fill a string field.
const MAX_TEXT_BYTES: usize = 1024;

/// The notices of each kind, with their number.
#[derive(Default)]
pub(super) struct Notices(RefCell<BTreeMap<Kind, (Vec<Notice>, usize)>>);

impl Notices {
    pub(super) fn clear(&self, kinds: &[Kind]) {
        self.0.borrow_mut().retain(|kind, _| !kinds.contains(kind));
    }

    pub(super) fn add(&self, kind: Kind, resource: &str, detail: impl Display) {
        let mut kinds = self.0.borrow_mut();
        let (listed, count) = kinds.entry(kind).or_default();
        *count += 1;
        let limit = if kind == Kind::AclLocal { MAX_LOCAL_ACLS } else { MAX_PER_KIND };
        if listed.len() < limit || kind.is_uncopied_topic() {
            listed.push(notice(kind, resource, &detail.to_string()));
        }
    }

    pub(super) fn report(&self) -> Vec<Notice> {
        let mut all = Vec::new();
        for (kind, (listed, count)) in &*self.0.borrow() {
            all.extend_from_slice(listed);
            if *count > listed.len() {
                all.push(notice(*kind, "", &format!("and {} more", count - listed.len())));
            }
        }
        all
    }
}

fn notice(kind: Kind, resource: &str, detail: &str) -> Notice {
    Notice { kind, resource: clipped(resource), detail: clipped(detail) }
}

pub(super) fn clipped(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_are_bounded_in_number_and_length_for_each_kind() {
        let notices = Notices::default();
        (0..25).for_each(|_| notices.add(Kind::GroupFailed, &"€".repeat(10_000), "denied"));
        notices.add(Kind::TopicExists, "t", "taken");
        let report = notices.report();
        assert_eq!(report[0].resource.len(), 1023);
        assert_eq!(report[19..].iter().map(|it| &*it.detail).collect::<Vec<_>>(), ["denied", "and 5 more", "taken"]);
        notices.clear(&[Kind::GroupFailed]);
        assert_eq!(notices.report(), report[21..]);
    }

    #[test]
    fn every_topic_without_a_copy_is_named() {
        for kind in [Kind::TopicFailed, Kind::TopicExists, Kind::TopicLoop] {
            let notices = Notices::default();
            (0..25).for_each(|index| notices.add(kind, &format!("t{index}"), "why"));
            assert_eq!(notices.report().last().unwrap().resource, "t24");
        }
    }
}
