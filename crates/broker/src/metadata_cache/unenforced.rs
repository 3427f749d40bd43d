//! Rules in the metadata that Apache Kafka brokers of the same cluster enforce, and this broker does not.

use milena_metadata::Image;

/// Warns of each kind of rule that `new` has and `old` lacks.
pub(super) fn warn(old: &Image, new: &Image) {
    for kind in kinds(new).filter(|kind| !kinds(old).any(|known| known == *kind)) {
        tracing::warn!("the cluster has {kind}, which this broker does not enforce");
    }
}

fn kinds(image: &Image) -> impl Iterator<Item = &'static str> {
    let kinds = [("ACLs", !image.acls().is_empty()), ("client quotas", image.client_quotas().iter().next().is_some())];
    kinds.into_iter().filter_map(|(kind, exists)| exists.then_some(kind))
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::{AccessControlEntryRecord, ClientQuotaRecord};
    use milena_replica::testing::image::image;

    use super::*;

    #[test]
    fn acls_and_quotas_are_found() {
        let records = [AccessControlEntryRecord::default().into(), ClientQuotaRecord::default().into()];
        assert_eq!(kinds(&image([])).count(), 0);
        assert_eq!(kinds(&image(records)).collect::<Vec<_>>(), ["ACLs", "client quotas"]);
    }
}
