//! A coordinator's response, which may have to wait for a commit or for other members of a group.

use milena_acl::Caller;
use milena_api::{Call, Header, RequestError, frame, later};
use milena_net::{Outgoing, Replies, Reply};
use milena_protocol::ErrorCode;
use tokio::sync::oneshot;

/// A coordinator's response or error.
pub(crate) enum CoordinatorResponse<R> {
    /// Available immediately.
    Now(Result<R, ErrorCode>),
    /// Delivered later.
    Later(oneshot::Receiver<Result<R, ErrorCode>>),
    /// Delivered later, and reduced to the part that a client may see.
    Filtered(Filtered<R>),
}

/// The fields are private, so that no handler gets the reply without the filter.
pub(crate) struct Filtered<R> {
    response: oneshot::Receiver<Result<R, ErrorCode>>,
    caller: Caller,
    visible: fn(R, &Caller) -> R,
}

impl<R> CoordinatorResponse<R> {
    /// Applies `visible` to the reply if ACLs apply to `caller`.
    pub(crate) fn filtered(self, caller: &Caller, visible: fn(R, &Caller) -> R) -> Self {
        match self {
            _ if !caller.is_restricted() => self,
            Self::Now(response) => Self::Now(response.map(|reply| visible(reply, caller))),
            Self::Later(response) => Self::Filtered(Filtered { response, caller: caller.clone(), visible }),
            Self::Filtered(..) => unreachable!("a response belongs to one client"),
        }
    }

    /// Waits for the response.
    ///
    /// # Errors
    /// The coordinator's error, or NOT_COORDINATOR if it stops before responding.
    pub(crate) async fn get(self) -> Result<R, ErrorCode> {
        match self {
            Self::Now(response) => response,
            Self::Later(response) => response.await.unwrap_or(Err(ErrorCode::NOT_COORDINATOR)),
            Self::Filtered(Filtered { response, caller, visible }) => {
                response.await.unwrap_or(Err(ErrorCode::NOT_COORDINATOR)).map(|reply| visible(reply, &caller))
            }
        }
    }

    /// Sends the response as soon as it is available. Later requests on the connection wait until then.
    ///
    /// # Errors
    /// The errors of `write`.
    pub(crate) fn send(
        self,
        call: &Call<'_>,
        replies: &mut Replies<'_>,
        write: impl FnOnce(&Header<'_>, Result<R, ErrorCode>, &mut Outgoing) -> Result<(), RequestError> + 'static,
    ) -> Result<(), RequestError>
    where
        R: 'static,
    {
        if let Self::Now(response) = self {
            return replies.try_ready(|out| write(&call.header, response, out));
        }
        let header = call.header.detached();
        let reply = async move {
            let response = self.get().await;
            frame(|out| write(&header, response, out)).map(Reply::frame)
        };
        later(reply, replies);
        Ok(())
    }
}
