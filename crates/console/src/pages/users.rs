//! SCRAM users.

use askama::Template;
use milena_client::admin::{ScramCredentialInfo, ScramMechanism};
use milena_http::Response;
use milena_operations::lockout::AccessChange;
use milena_operations::users::other_credential;
use milena_protocol::ErrorCode;

use crate::context::{Context, Pager, redirect};
use crate::error::Result;
use crate::lockout;

#[derive(Template)]
#[template(path = "users.html")]
struct UsersPage<'a> {
    cx: &'a Context,
    rows: &'a [ScramCredentialInfo],
    pager: Pager,
}

pub(crate) async fn list(cx: &Context) -> Result<Response> {
    // Kafka 4.4 does not respond when it denies the request for all users.
    if cx.status().is_denied() {
        return Err(milena_client::Error::from(ErrorCode::CLUSTER_AUTHORIZATION_FAILED).into());
    }

    let (mut users, matches) = (cx.admin().list_scram_credentials().await?, cx.search());
    users.retain(|credential| matches(&credential.user));
    let (rows, pager) = cx.paginate(&users);
    cx.live_page("Users", &UsersPage { cx, rows, pager })
}

pub(crate) async fn set(cx: &Context) -> Result<Response> {
    let (user, password) = (cx.params.required("user")?, cx.params.required("password")?);
    let mechanism = cx.params.parsed("mechanism", ScramMechanism::from_name)?;
    let other = other_credential(cx.admin(), user, mechanism).await?;
    cx.admin().set_scram_credential(user, mechanism, password, *ScramMechanism::ITERATIONS.start()).await?;
    if let Some(other) = other {
        cx.admin().set_scram_credential(user, other.mechanism, password, other.iterations).await?;
    }
    redirect("/users", &[("done", "Saved")])
}

pub(crate) async fn delete(cx: &Context) -> Result<Response> {
    let mechanism = cx.params.parsed("mechanism", ScramMechanism::from_name)?;
    let user = cx.params.required("user")?;
    let deleted_credentials = vec![(user.to_owned(), mechanism)];
    lockout::check(cx, &AccessChange { deleted_credentials, ..AccessChange::default() }).await?;

    cx.admin().delete_scram_credential(user, mechanism).await?;
    redirect("/users", &[("done", "Deleted")])
}
