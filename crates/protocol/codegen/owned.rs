//! Generates `to_static`, which copies a request out of the buffer that it borrows from.

use crate::codegen::schema::{Message, Struct, Type};
use crate::codegen::{names, types};

/// The requests that may have to wait in a coordinator's queue.
const QUEUED: [&str; 11] = [
    "ConsumerGroupHeartbeatRequest",
    "HeartbeatRequest",
    "JoinGroupRequest",
    "LeaveGroupRequest",
    "OffsetCommitRequest",
    "OffsetDeleteRequest",
    "OffsetFetchRequest",
    "ShareGroupHeartbeatRequest",
    "StreamsGroupHeartbeatRequest",
    "StreamsGroupTopologyDescriptionUpdateRequest",
    "SyncGroupRequest",
];

/// `fn to_static` of a struct of such a request.
pub(super) fn function(message: &Message, s: &Struct) -> String {
    if !s.borrows || !QUEUED.contains(&message.name.as_str()) {
        return String::new();
    }

    let mut fields = String::new();
    for field in &s.fields {
        let name = names::field(&field.name);
        let copy = copy(message, &field.kind);
        fields += &if types::is_option(field) {
            format!("{name}: self.{name}.as_ref().map(|it| {copy}),\n")
        } else {
            format!("{name}: {{ let it = &self.{name}; {copy} }},\n")
        };
    }
    format!(
        "impl {0}<'_> {{
/// A copy that borrows nothing.
#[inline]
pub fn to_static(&self) -> {0}<'static> {{\n{0} {{\n{fields}}}\n}}\n}}\n",
        s.name
    )
}

/// The expression that copies the value that the local `it` refers to.
fn copy(message: &Message, kind: &Type) -> String {
    match kind {
        Type::Primitive(_) => "*it".to_owned(),
        Type::String => "Cow::Owned(it.to_string())".to_owned(),
        Type::Array(item) if !matches!(**item, Type::Primitive(_)) => {
            format!("it.iter().map(|it| {}).collect()", copy(message, item))
        }
        Type::Bytes | Type::Array(_) => "Cow::Owned(it.to_vec())".to_owned(),
        Type::Struct(name) if message.find(name).borrows => "it.to_static()".to_owned(),
        Type::Struct(_) => "it.clone()".to_owned(),
        Type::Records => unreachable!("no such request has records"),
    }
}
