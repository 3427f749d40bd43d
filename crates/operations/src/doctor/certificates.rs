//! Reports the certificates of the nodes that are about to expire.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use milena_client::{Admin, Target};
use milena_protocol::messages::DescribeLogDirsRequest;
use milena_protocol::messages::describe_log_dirs_response::CertificateUse;

use super::{Findings, Level};
use crate::abbreviate;

const CHECK: &str = "certificates";

/// What to do about a node's own certificate, or that of a CA.
pub fn renewal_advice(is_authority: bool) -> &'static str {
    if is_authority {
        "Replace the CA on all nodes and clients, or remove it if it is unused. See `docs/operate/certificates.md`."
    } else {
        "Run `milena certificate renew` on a node of --secure, or replace the key store. A running node loads the new file."
    }
}

/// Brokers that run Kafka or an earlier release, or that deny the request, report none.
pub(super) async fn check(admin: &Admin, brokers: &[i32], findings: &mut Findings) {
    let request = DescribeLogDirsRequest { topics: Some(Vec::new()), include_certificates: true, ..Default::default() };
    let calls = brokers.iter().map(|&id| admin.client().call(Target::Broker(id), &request).once());
    let reads =
        calls.map(|call| call.read(|response| Ok(Vec::from_iter(response.certificates.into_iter().map(owned)))));
    let reports = join_all(Vec::from_iter(reads)).await;
    report(&Vec::from_iter(reports.into_iter().flatten().flatten()), findings);
}

fn owned(it: CertificateUse<'_>) -> CertificateUse<'static> {
    let CertificateUse { node_id, purpose, subject, is_authority, not_after_ms, problem, is_valid } = it;
    let [purpose, subject, problem] = [purpose, subject, problem].map(|text| text.into_owned().into());
    CertificateUse { node_id, purpose, subject, is_authority, not_after_ms, problem, is_valid }
}

fn report(all: &[CertificateUse<'_>], findings: &mut Findings) {
    // Listeners and nodes often share a certificate, which gets one finding.
    let mut due = BTreeMap::<_, Vec<_>>::new();
    for used in all.iter().filter(|it| !it.problem.is_empty()) {
        due.entry((used.not_after_ms, used.is_authority, &used.subject, &used.problem)).or_default().push(used);
    }

    for ((_, is_authority, subject, problem), uses) in &due {
        let kind = if *is_authority { "the CA certificate" } else { "the certificate" };
        let name = if subject.is_empty() { kind.to_owned() } else { format!("{kind} {subject:?}") };
        let nodes = BTreeSet::from_iter(uses.iter().map(|it| it.node_id));
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        let purposes = abbreviate(BTreeSet::from_iter(uses.iter().map(|it| &it.purpose)));
        let message = format!("{name} of {noun} {} ({purposes}) {problem}", abbreviate(nodes));

        // As in Java, the nodes accept a trusted CA that has expired.
        let level = if uses[0].is_valid || *is_authority { Level::Warning } else { Level::Error };
        findings.add(level, CHECK, message, renewal_advice(*is_authority));
    }

    let first = all.iter().map(|it| it.not_after_ms).min().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    if let Some(first) = first.filter(|_| due.is_empty()) {
        findings.ok(CHECK, format!("the first expires at {first}"));
    }
}
