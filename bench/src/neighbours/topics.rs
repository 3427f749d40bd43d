//! The topics of the neighbours. They have one replica, so that an idle cluster does not fetch thousands of partitions.

use anyhow::Result;

use crate::admin::Admin;
use crate::messages;

pub(super) const ORDER_PARTITIONS: u32 = 50;
/// The topics of each tenant, with one partition each.
pub(super) const TENANT_TOPICS: u32 = 2;
/// The regular expression that matches the topics of all tenants.
pub(super) const ALL_TENANTS: &str = r"kbench\.cdc\..*";
/// The partitions of one CreateTopics request.
const REQUEST_PARTITIONS: u32 = 1000;

pub(super) fn of_orders(count: u32) -> Vec<String> {
    (0..count).map(|region| format!("kbench.orders.region-{region:05}")).collect()
}

pub(super) fn of_tenants(tenants: u32) -> Vec<String> {
    let name =
        |number| format!("kbench.cdc.tenant-{:05}.public.table-{}", number / TENANT_TOPICS, number % TENANT_TOPICS);
    (0..tenants * TENANT_TOPICS).map(name).collect()
}

/// The regular expression that matches the topics of one tenant.
pub(super) fn tenant_regex(tenant: u32) -> String {
    format!(r".*\.tenant-{tenant:05}\..*")
}

/// Creates the topics unless the last one exists, and waits until their leaders serve them.
pub(super) fn create(admin: &mut Admin, names: &[String], partitions: u32) -> Result<()> {
    if !admin.metadata(names.last().map(String::as_str))?.partitions.is_empty() {
        return Ok(());
    }

    let version = admin.versions(false)?.fetch;
    let names = Vec::from_iter(names.iter().map(String::as_str));
    for names in names.chunks((REQUEST_PARTITIONS / partitions) as usize) {
        let reply = admin.call(messages::create_topics(names, partitions, 1, &[]))?;
        messages::check_code(messages::read_create_topics(admin.open(&reply)?)?, "CreateTopics")?;
        for name in names {
            let topic = admin.find_topic(name, Some(partitions))?;
            admin.wait_for_leader(version, &topic)?;
        }
    }
    Ok(())
}
