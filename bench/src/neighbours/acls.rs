//! Numbered ACLs of a provisioning tool: CreateAcls 3 and DeleteAcls 3.

use std::ops::Range;

use anyhow::{Result, ensure};

use crate::admin::Admin;
use crate::messages::{self, api};
use crate::wire::Put;

const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const ALLOW: i8 = 3;
/// Read, Write and Describe.
const OPERATIONS: [i8; 3] = [3, 4, 8];
/// The ACLs of one CreateAcls request.
const REQUEST_ACLS: u32 = 2000;

/// A creation and an exact filter have the same fields. A tenant has ten topics, with three ACLs each.
fn request(key: i16, numbers: Range<u32>) -> Vec<u8> {
    messages::frame(key, 3, |out| {
        out.compact_len(numbers.len());
        for number in numbers {
            let tenant = number / 30;
            out.i8(TOPIC);
            out.compact_str(&format!("production.tenant-{tenant:05}.table-{}", number / 3 % 10));
            out.i8(LITERAL);
            out.compact_str(&format!("User:tenant-{tenant:05}"));
            out.compact_str("*"); // host
            out.i8(OPERATIONS[number as usize % 3]);
            out.i8(ALLOW);
            out.no_tags();
        }
        out.no_tags();
    })
}

/// Creates those of the ACLs that do not exist.
pub(super) fn create(admin: &mut Admin, numbers: Range<u32>) -> Result<()> {
    for first in numbers.clone().step_by(REQUEST_ACLS as usize) {
        let reply = admin.call(request(api::CREATE_ACLS, first..numbers.end.min(first + REQUEST_ACLS)))?;
        let mut reader = admin.open(&reply)?;
        reader.i32()?; // throttle, ms
        for _ in 0..reader.compact_len()?.unwrap_or(0) {
            let (code, message) = (reader.i16()?, reader.compact_str()?);
            ensure!(code == 0, "CreateAcls: error code {code} {message}");
            reader.skip_tags()?;
        }
    }
    Ok(())
}

/// Deletes the ACLs in one request, and returns the number of matches.
pub(super) fn delete(admin: &mut Admin, numbers: Range<u32>) -> Result<usize> {
    let reply = admin.call(request(api::DELETE_ACLS, numbers))?;
    let mut reader = admin.open(&reply)?;
    reader.i32()?; // throttle, ms

    let mut matches = 0;
    for _ in 0..reader.compact_len()?.unwrap_or(0) {
        let (code, message) = (reader.i16()?, reader.compact_str()?);
        ensure!(code == 0, "DeleteAcls: error code {code} {message}");
        for _ in 0..reader.compact_len()?.unwrap_or(0) {
            messages::check_code(reader.i16()?, "deleting an ACL")?;
            reader.compact_str()?; // error message
            reader.i8()?; // resource type
            reader.compact_str()?; // resource name
            reader.i8()?; // pattern type
            reader.compact_str()?; // principal
            reader.compact_str()?; // host
            reader.take(2)?; // operation, permission
            reader.skip_tags()?;
            matches += 1;
        }
        reader.skip_tags()?;
    }
    Ok(matches)
}
