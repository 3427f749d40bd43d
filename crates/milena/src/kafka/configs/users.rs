//! kafka-configs for the SCRAM credentials of users.

use milena_client::Admin;
use milena_client::admin::ScramMechanism;

use super::{JavaException, Options, ToolError, added, java, with_admin};
use crate::output::{escape, print};

/// `name` is `None` for all users.
pub(super) fn execute(options: &Options, name: Option<&str>) -> Result<(), ToolError> {
    let Some(name) = name.filter(|_| options.has("alter")) else {
        return with_admin(options, async |admin| describe(admin, name).await);
    };
    let added = added(options)?;
    let added = added.iter().map(|(key, value)| Ok((mechanism(key)?, credential(key, value)?)));
    let added: Vec<_> = added.collect::<Result<_, JavaException>>()?;
    let deleted: Vec<_> = options.values("delete-config").into_iter().map(mechanism).collect::<Result<_, _>>()?;
    with_admin(options, async |admin| {
        for mechanism in deleted {
            admin.delete_scram_credential(name, mechanism).await?;
        }
        for (mechanism, (password, iterations)) in added {
            admin.set_scram_credential(name, mechanism, password, iterations).await?;
        }
        print(&format!("Completed updating config for user {}.\n", escape(name)));
        Ok(())
    })
}

fn mechanism(key: &str) -> Result<ScramMechanism, JavaException> {
    let message = || format!("This tool supports only SCRAM credentials for users, not {}", escape(key));
    ScramMechanism::from_name(key.trim()).ok_or_else(|| JavaException::new(java::UNSUPPORTED_VERSION, message()))
}

/// Parses `password=…`, after an optional `iterations=N,`.
fn credential<'a>(key: &str, value: &'a str) -> Result<(&'a str, i32), JavaException> {
    let (count, rest) =
        value.strip_prefix("iterations=").and_then(|rest| rest.split_once(',')).unwrap_or(("-1", value));
    let count = if count == "-1" { Some(*ScramMechanism::ITERATIONS.start()) } else { count.parse().ok() };
    let invalid = || format!("Invalid credential property {key}: expected [iterations=N,password=P] or [password=P]");
    rest.strip_prefix("password=").zip(count).ok_or_else(|| JavaException::argument(invalid()))
}

async fn describe(admin: &Admin, name: Option<&str>) -> Result<(), ToolError> {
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
