//! How records reach a follower in another rack.

/// Through the object store, or directly for a reason. Reports list their counts in this order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Route {
    /// Through the store.
    Store,
    /// The topic has no relay, or the follower is a Kafka broker or has no store.
    Off,
    /// Too few bytes for an object, or a transaction marker.
    Small,
    /// The follower is not in the ISR, or the leader or the setting has just changed.
    #[default]
    CatchUp,
    /// The leader's uploads fail or are late, or it has no store.
    UploadFailed,
    /// The follower's downloads fail or are late.
    DownloadFailed,
}

impl Route {
    /// All routes, in order.
    pub const ALL: [Self; 6] =
        [Self::Store, Self::Off, Self::Small, Self::CatchUp, Self::UploadFailed, Self::DownloadFailed];

    /// The name in metrics and JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Store => "store",
            Self::Off => "off",
            Self::Small => "small",
            Self::CatchUp => "catch_up",
            Self::UploadFailed => "upload_failed",
            Self::DownloadFailed => "download_failed",
        }
    }
}
