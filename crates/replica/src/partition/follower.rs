//! A follower's operations on its log.
