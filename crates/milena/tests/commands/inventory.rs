//! The table of a cluster's state has a row for all that a cluster stores, and the manual has that table.

use std::collections::BTreeSet;
use std::fmt::Write;

use milena_config::alter::Resource;
use milena_metadata::ConfigResourceType;
use milena_operations::inventory::{Storage, TABLE, Transfer};
use milena_protocol::{DecodeError, MetadataRecord, Reader};
use milena_testkit::generated::{assert_current, cell};

const PAGE: &str = "\
# A cluster's state

<!-- Generated from the table in the code: cargo xtask regenerate -->

Applications depend on more than their records. A [mirror](mirroring.md#state-beside-the-records) and a [restore](restore.md#what-is-restored) carry each kind of
state, or name it in their plan whenever the source has any.

| state | a mirror | a restore |
|---|---|---|
";

fn claimed(names: fn(&Storage) -> &'static [&'static str]) -> BTreeSet<&'static str> {
    TABLE.iter().flat_map(|row| names(&row.storage)).copied().collect()
}

/// Decodes a record of this type. Ones stand for empty strings and lists, and a zero then for no tagged fields.
fn record_name(record_type: i16) -> Option<&'static str> {
    for ones in 0..128 {
        let body = [vec![1; ones], vec![0; 128]].concat();
        match MetadataRecord::decode_body(record_type, &mut Reader::new(&body), 0) {
            Ok(record) => return Some(record.name()),
            Err(DecodeError::UnknownRecordType(_)) => return None,
            Err(_) => {}
        }
    }
    panic!("no body is valid for record type {record_type}")
}

#[test]
fn every_kind_of_metadata_record_has_a_row() {
    let records = (0..=i16::MAX).filter_map(record_name).map(|name| name.trim_end_matches("Record"));
    assert_eq!(BTreeSet::from_iter(records), claimed(|storage| storage.records));
}

#[test]
fn every_config_resource_has_a_row() {
    let is_known = |kind: &ConfigResourceType| kind.name() != "UNKNOWN" || Resource::from_code(kind.0).is_some();
    let resources = (i8::MIN..=i8::MAX).map(ConfigResourceType).filter(is_known).map(ConfigResourceType::name);
    assert_eq!(BTreeSet::from_iter(resources), claimed(|storage| storage.resources));
}

#[test]
fn the_reference_has_the_table() {
    let text = |transfer| match transfer {
        Transfer::Carried(limits) => format!("carried: {}", cell(limits)),
        Transfer::Named(remedy) => format!("**named**: {}", cell(remedy)),
        Transfer::Own => "each cluster has its own".to_owned(),
    };

    let mut page = PAGE.to_owned();
    for row in TABLE {
        writeln!(page, "| {} | {} | {} |", row.name, text(row.mirror), text(row.restore)).unwrap();
    }
    assert_current("docs/reference/cluster-state.md", &page);
}
