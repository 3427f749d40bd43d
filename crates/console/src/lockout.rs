//! The confirmation of a change that would lock its user, or all administrators, out.

use milena_http::StatusCode;
use milena_operations::lockout::AccessChange;

use crate::context::Context;
use crate::error::{PageError, Result};
use crate::params::trim;

const CONFIRMATION: &str = "lock out";

/// Fails unless the change is safe or confirmed. At this status, `forms.js` asks for the field and sends the form again.
pub(crate) async fn check(cx: &Context, change: &AccessChange) -> Result<()> {
    if trim(cx.params.text("confirm")) == CONFIRMATION {
        return Ok(());
    }
    let Some(lockout) = change.lockout(cx.admin()).await? else { return Ok(()) };
    let message = format!("Nothing was changed, because {lockout}. Type `{CONFIRMATION}` to confirm.");
    Err(PageError::new(StatusCode::PRECONDITION_REQUIRED, message))
}
