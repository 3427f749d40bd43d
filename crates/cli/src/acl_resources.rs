//! What `milena acl` and kafka-acls share: the operations that apply to a resource type, and a note on its name.

use std::collections::BTreeSet;

use milena_acl::ResourceType;
use milena_client::admin::{Acl, AclOperation, AclResourceType};
use milena_operations::acls::wildcard_note;

use crate::output::{escape, print_error};

/// The operations that an ACL for this resource type can have.
pub fn operations(kind: AclResourceType) -> Vec<AclOperation> {
    let specific = ResourceType::from_code(kind.0).into_iter().flat_map(ResourceType::operations);
    specific.map(|operation| AclOperation(*operation as i8)).chain([AclOperation::ALL]).collect()
}

/// Prints a note for each name whose `*` may be meant as a wildcard.
pub fn note_wildcards<'a>(acls: impl IntoIterator<Item = &'a Acl>) {
    for note in acls.into_iter().filter_map(wildcard_note).collect::<BTreeSet<_>>() {
        print_error(&format!("milena: note: {}\n", escape(&note)));
    }
}
