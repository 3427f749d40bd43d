//! A constant above 1 MiB in a node's code is a limit that no memory limit lowers, unless it is listed here with the reason
//! why it is not. A new buffer takes a lease of `milena_memory` instead.

use std::collections::BTreeSet;

use syn::visit::{self, Visit};
use syn::{BinOp, Expr, ExprLit, ImplItemConst, ItemConst, ItemMod, Lit};

use crate::sources;

const MIB: u128 = 1 << 20;
/// The budget itself, and what does not run in a node.
const EXEMPT: [&str; 16] = [
    "memory/",
    "milena/src/commands/start/memory.rs",
    "config/src/broker/memory.rs",
    "cli/",
    "cli-admin/",
    "client/",
    "kafka-admin-tools/",
    "kafka-tools/",
    "milena/src/kubernetes.rs",
    "operations/src/copy/",
    "operations/src/mirror/",
    "sim/",
    "storage-tools/",
    "system-tests/",
    "test-features/",
    "testkit/",
];

/// A size on the disk or in a store, a count or an offset.
const NOT_MEMORY: &str = "
    broker/handlers/data/fetch/context::MAX_BYTES  broker/handlers/data/produce/records::MAX_INLINE_DECOMPRESSED_BYTES
    broker/share/read::OLD_READ_BYTES  log/log/prepare::MAX_RESERVE  log/log/recent::RECENT_BYTES  log/missing::MAX_BATCH_RECORDS
    log/verify/segment::STEP  metadata/epoch_step::LIMIT  metadata/image::PRODUCER_ID_STEP  net/pool::OWN_MAPPING_BYTES
    net/prefetch::PREFETCH_BYTES  objects/buffers::MAPPED_BYTES  objects/directory/root::MAX_UNSYNCED_BYTES
    operations/heal/observation::MAX_OTHER_BYTES  raft/engine/rebuilt::REBUILD_EPOCH_STEP  raft/engine/restart::MAX_FIRST_EPOCH
    remote/backup_writer/schemas::MAX_FOREIGN_BYTES  remote/relay/tail::SEGMENT_BYTES  remote/relay/tail::MAX_DISTANCE
    replica/floor::MAX_DEFAULT_FLOOR  replica/floor::MAX_RESERVE_BYTES  replica/partition/compacted::MIN_GRACED_BYTES
    replica/repair/scrubber::MAX_SKIP_CHARGE  replica/repair/scrubber/scope::SMALL_BYTES  schema/json/pattern::MAX_WORK
    schema/json_value::MAX_BYTES_TIMES_NESTING  schema/protobuf/ast::MAX_FIELD_NUMBER  security/sasl/kerberos/acceptor::INVALID
    security/sasl/kerberos/initiator::MUTUAL_REQUIRED  security/sasl/kerberos/kdc::RENEWABLE
    broker/lifecycle/rollback::MAX_PRODUCER_ID  config/mirror::MAX_GAP  controller/partitions/rollback::MAX_NEXT_PRODUCER_ID
    milena/host/cgroup::UNLIMITED  records/layout::REGISTRY_PRODUCER_ID
";

/// It bounds one item or one step, whose memory counts in a share, or in a buffer that a setting sizes.
const WITHIN_THE_BUDGET: &str = "
    api/budget::MAX_BYTES  console/records/scan::MAX_WINDOW_BYTES
    controller/limits::MAX_RESPONSE_BYTES  http/server::MAX_BODY_BYTES  mirror/copy/pace::MAX_FETCH_BYTES  net/pool::MAX_KEPT_BYTES
    net/unauthenticated::MAX_BYTES  objects/buffers::MAX_EXPECTED_BYTES  objects/buffers::MAX_IDLE_BYTES  objects/workers::PART_BYTES
    operations/batches/reader::MAX_DECOMPRESSED_BYTES  operations/internal_records::MAX_VALUE_BYTES
    records/compression/decompressor::RETAINED_BUFFER  records/compression/zstd::ONE_CALL  records/compression/zstd::RETAINED_CONTEXT
    registry/lib::MAX_BODY_BYTES  registry/store/limits::MAX_RECORDS_BYTES  remote/lifecycle/jobs/tails::MAX_BUFFER_BYTES
    remote/read/cache::MAX_DOWNLOAD_BYTES  replica/partition/relay/queue::FULL_OBJECT_BYTES  replica/settings::MAX_DECOMPRESSED_BYTES
    rest/read::MAX_BYTES  rest/read::MAX_RECORD_BYTES  rest/schemas::MAX_ENCODED_BYTES  rpc/connection/frames::MAX_POOLED_BYTES
    schema/json/pattern::MAX_CACHED_BYTES  schema/json/resources::MAX_URL_BYTES  schema/limits::MAX_TOTAL_BYTES
    schema/memory::MAX_NAMES_BYTES  schema/protobuf::MAX_EXPANDED_BYTES  schema/protobuf/record::MIN_VALUE_LIMIT
    schema/protobuf/record/occurrences::MAX_OCCURRENCES  controller/limits::MAX_EXCESS_BYTES
";

/// It bounds what grows with the stored state, or comes from the operator's own files and services.
const NOT_FROM_CLIENTS: &str = "
    broker/coordinators/load::MAX_DECOMPRESSED_BYTES  remote/catalog/state::MAX_DECOMPRESSED_BYTES
    broker/coordinators/metrics::MAX_LABEL_BYTES  config/properties::MAX_FILE_BYTES  config/providers/files::MAX_TOTAL_BYTES
    log/replay::MAX_FILE_BYTES  log/text::LIMIT  objects/cloud/credentials::MAX_FILE_BYTES  objects/cloud/download::MAX_DOWNLOAD_BYTES
    objects/http::MAX_DOCUMENT_BYTES  peers/metadata_cache/published::MAX_ENCODED_BYTES  peers/single_partition::MAX_BATCH_BYTES
    quorum/batches::MAX_BATCH_BYTES  quorum/integrity::WINDOW  quorum/snapshot::MAX_SNAPSHOT_BYTES
    records/any_batch::MAX_DECOMPRESSED_BYTES  remote/catalog/snapshot::MAX_BYTES  remote/document::MAX_BYTES
    remote/layout/chunks::MAX_CHUNK_BYTES  remote/layout/chunks::MAX_CHUNKS  remote/layout/download::MAX_INDEX_BYTES
    remote/layout/manifest::MAX_MANIFEST_BYTES  remote/layout/scan::READ_BYTES  remote/layout/scan::MAX_BATCH_BYTES
    remote/relay/tail/export::STEP_BYTES  remote/relay/tail/export::MIN_SEGMENT_BYTES  remote/tiering/consumer::MAX_BYTES
    replica/storage/background_flush::MAX_PENDING_BYTES  schema/registry/http::MAX_RESPONSE_BYTES  security/properties::MAX_FILE_BYTES
";

#[test]
fn no_limit_in_bytes_is_outside_the_memory_budget() {
    let mut found = BTreeSet::new();
    for (path, text) in sources() {
        let Some(path) = path.strip_prefix("crates/").filter(|path| is_node_code(path)) else { continue };
        let module = path.replacen("/src/", "/", 1).replace(".rs", "");

        let mut constants = LargeConstants::default();
        constants.visit_file(&syn::parse_file(&text).expect("a source parses"));
        found.extend(constants.0.into_iter().map(|name| format!("{module}::{name}")));
    }

    let lists = [NOT_MEMORY, WITHIN_THE_BUDGET, NOT_FROM_CLIENTS];
    let listed = BTreeSet::from_iter(lists.into_iter().flat_map(str::split_whitespace).map(str::to_owned));
    let unlisted = Vec::from_iter(found.difference(&listed));
    assert!(unlisted.is_empty(), "take these from a share of the budget, or list them in {}: {unlisted:#?}", file!());
    let gone = Vec::from_iter(listed.difference(&found));
    assert!(gone.is_empty(), "remove these from {}: {gone:#?}", file!());
}

fn is_node_code(path: &str) -> bool {
    path.contains("/src/") && !path.contains("tests") && !EXEMPT.iter().any(|prefix| path.starts_with(prefix))
}

/// The names of a file's constants above 1 MiB, outside its tests.
#[derive(Default)]
struct LargeConstants(Vec<String>);

impl LargeConstants {
    fn add(&mut self, name: String, expression: &Expr) {
        // A plain number is usually a count or a time, unless its name says otherwise.
        let is_size = !matches!(expression, Expr::Lit(_)) || name.ends_with("BYTES");
        if is_size && !name.ends_with("_MS") && value(expression) > Some(MIB) {
            self.0.push(name);
        }
    }
}

impl Visit<'_> for LargeConstants {
    fn visit_item_mod(&mut self, module: &ItemMod) {
        if module.ident != "tests" {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_const(&mut self, item: &ItemConst) {
        self.add(item.ident.to_string(), &item.expr);
    }

    fn visit_impl_item_const(&mut self, item: &ImplItemConst) {
        self.add(item.ident.to_string(), &item.expr);
    }
}

fn value(expression: &Expr) -> Option<u128> {
    match expression {
        Expr::Lit(ExprLit { lit: Lit::Int(number), .. }) => number.base10_parse().ok(),
        Expr::Path(path) => path.path.is_ident("MIB").then_some(MIB),
        Expr::Paren(inner) => value(&inner.expr),
        Expr::Binary(binary) => {
            let (left, right) = (value(&binary.left)?, value(&binary.right)?);
            match binary.op {
                BinOp::Shl(_) => left.checked_shl(right.try_into().ok()?),
                BinOp::Mul(_) => left.checked_mul(right),
                BinOp::Add(_) => left.checked_add(right),
                BinOp::Sub(_) => left.checked_sub(right),
                _ => None,
            }
        }
        _ => None,
    }
}
