//! kafka-configs for the SCRAM credentials of users.

use std::collections::BTreeMap;

use milena_cli::output::{escape, print};
use milena_client::Admin;
use milena_client::admin::ScramMechanism;

use super::{JavaException, Options, ToolError, with_admin};

pub(super) fn alter(
    options: &Options,
    name: &str,
    added: &BTreeMap<String, String>,
    deleted: &[&str],
) -> Result<(), ToolError> {
    let added = added.iter().map(|(key, value)| Ok((mechanism(key)?, credential(key, value)?)));
    let added: Vec<_> = added.collect::<Result<_, JavaException>>()?;
    let deleted: Vec<_> = deleted.iter().copied().map(mechanism).collect::<Result<_, _>>()?;
    with_admin(options, async |admin| {
        for mechanism in deleted {
            admin.delete_scram_credential(name, mechanism).await?;
        }
        for (mechanism, (password, iterations)) in added {
            admin.set_scram_credential(name, mechanism, password, iterations).await?;
        }
        Ok(())
    })
}

fn mechanism(key: &str) -> Result<ScramMechanism, JavaException> {
    ScramMechanism::from_name(key).ok_or_else(|| JavaException::argument(format!("Unknown SCRAM mechanism {key}")))
}

/// Parses `password=…`, after an optional `iterations=N,`.
fn credential<'a>(key: &str, value: &'a str) -> Result<(&'a str, i32), JavaException> {
    let (count, rest) =
        value.strip_prefix("iterations=").and_then(|rest| rest.split_once(',')).unwrap_or(("-1", value));
    let count = if count == "-1" { Some(*ScramMechanism::ITERATIONS.start()) } else { count.parse().ok() };
    let invalid = || format!("Invalid credential property {key}: expected [iterations=N,password=…] or [password=…]");
    rest.strip_prefix("password=").zip(count).ok_or_else(|| JavaException::argument(invalid()))
}

/// `name` is `None` for all users.
pub(super) async fn describe(admin: &Admin, name: Option<&str>) -> Result<(), ToolError> {
    let mut all = admin.list_scram_credentials().await?;
    all.retain(|it| name.is_none_or(|name| it.user == name));
    for user in all.chunk_by(|a, b| a.user == b.user) {
        let configs: Vec<_> =
            user.iter().map(|it| format!("{}=iterations={}", it.mechanism.name(), it.iterations)).collect();
        let name = escape(&user[0].user);
        print(&format!("SCRAM credential configs for user-principal '{name}' are {}\n", configs.join(", ")));
    }
    Ok(())
}
