//! The ID tokens of users who have just logged out of the console, and may go on to the provider's logout page.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::guard::Token;

const MAX_LOGOUTS: usize = 64;
const MAX_AGE: Duration = Duration::from_secs(15 * 60);

struct Logout {
    /// The browser still has it as its cookie.
    session_id: Token,
    id_token: String,
    expiry: AbortHandle,
}

/// Oldest first.
#[derive(Default)]
pub(crate) struct Logouts(Arc<Mutex<VecDeque<Logout>>>);

impl Logouts {
    pub(crate) fn insert(&self, session_id: Token, id_token: String) {
        let shared = Arc::clone(&self.0);
        let expired = session_id.clone();
        let expiry = tokio::spawn(async move {
            tokio::time::sleep(MAX_AGE).await;
            shared.lock().retain(|logout| !logout.session_id.matches(expired.as_str()));
        });

        let mut logouts = self.0.lock();
        logouts.push_back(Logout { session_id, id_token, expiry: expiry.abort_handle() });
        if logouts.len() > MAX_LOGOUTS
            && let Some(oldest) = logouts.pop_front()
        {
            oldest.expiry.abort();
        }
    }

    pub(crate) fn remove(&self, session_id: &str) {
        let mut logouts = self.0.lock();
        let position = logouts.iter().position(|logout| logout.session_id.matches(session_id));
        if let Some(logout) = position.and_then(|position| logouts.remove(position)) {
            logout.expiry.abort();
        }
    }

    pub(crate) fn id_token(&self, session_id: &str) -> Option<String> {
        self.0.lock().iter().find(|logout| logout.session_id.matches(session_id)).map(|logout| logout.id_token.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn id_tokens_are_bounded_in_number_and_age() {
        let logouts = Logouts::default();
        let sessions = Vec::from_iter((0..=MAX_LOGOUTS).map(|_| Token::random()));
        for (index, id) in sessions.iter().enumerate() {
            logouts.insert(id.clone(), index.to_string());
        }
        assert_eq!(logouts.id_token(sessions[0].as_str()), None);
        assert_eq!(logouts.id_token(sessions[1].as_str()).as_deref(), Some("1"));

        tokio::time::sleep(MAX_AGE + Duration::from_secs(1)).await;
        assert!(logouts.0.lock().is_empty());
    }
}
