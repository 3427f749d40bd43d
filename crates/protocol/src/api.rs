//! API keys and the properties of each API from the message definitions. The broker decides which versions to
//! advertise. For example, it advertises Produce from version 0, although 3 is the oldest version that exists.

use std::fmt;

/// The numeric id of an API in a request header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ApiKey(pub i16);

/// The properties of an API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApiInfo {
    /// The API key.
    pub key: ApiKey,
    /// Kafka's name, such as `Produce`.
    pub name: &'static str,
    /// Oldest version that exists.
    pub min: i16,
    /// Newest version that exists.
    pub max: i16,
    /// First version whose body is flexible; `i16::MAX` when none is.
    pub flexible_from: i16,
    /// Whether the newest version is only advertised when unstable versions are enabled.
    pub latest_unstable: bool,
    /// Whether brokers serve it.
    pub on_broker: bool,
    /// Whether controllers serve it.
    pub on_controller: bool,
    /// Whether it requires the CLUSTER_ACTION permission.
    pub cluster_action: bool,
    /// Whether a broker forwards it to the controller.
    pub forwardable: bool,
}

impl ApiInfo {
    /// Newest version that is advertised: `max`, or the one before while `max` is unstable.
    pub const fn stable_max(&self) -> i16 {
        if self.latest_unstable { self.max - 1 } else { self.max }
    }
}

macro_rules! apis {
    (
        keys { $($constant:ident $key:literal $name:literal;)* }
        infos { $($info:ident $($min:literal $max:literal $flexible:literal $unstable:literal $broker:literal
            $controller:literal $cluster:literal $forward:literal)?;)* }
    ) => {
        impl ApiKey {
            $(
                #[doc = concat!($name, ".")]
                pub const $constant: ApiKey = ApiKey($key);
            )*

            /// Kafka's name, such as `Produce`; `Unknown` for a key that does not exist.
            pub const fn name(self) -> &'static str {
                match self.0 {
                    $($key => $name,)*
                    _ => "Unknown",
                }
            }
        }

        /// Indexed by key. `None` for keys that have no valid version.
        static APIS: &[Option<ApiInfo>] = &[$(apis!(@info $info $($min $max $flexible $unstable $broker $controller
            $cluster $forward)?)),*];
    };
    (@info none) => { None };
    (@info $constant:ident $min:literal $max:literal $flexible:literal $unstable:literal $broker:literal
        $controller:literal $cluster:literal $forward:literal) => {
        Some(ApiInfo {
            key: ApiKey::$constant,
            name: ApiKey::$constant.name(),
            min: $min,
            max: $max,
            flexible_from: $flexible,
            latest_unstable: $unstable,
            on_broker: $broker,
            on_controller: $controller,
            cluster_action: $cluster,
            forwardable: $forward,
        })
    };
}

include!(concat!(env!("OUT_DIR"), "/api.rs"));

impl fmt::Display for ApiKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({})", self.name(), self.0)
    }
}

/// Looks up an API by key. Returns `None` for an unknown or removed API.
#[inline]
pub fn api_info(key: ApiKey) -> Option<&'static ApiInfo> {
    APIS.get(usize::try_from(key.0).ok()?)?.as_ref()
}

/// All APIs, by key.
pub fn apis() -> impl Iterator<Item = &'static ApiInfo> {
    APIS.iter().flatten()
}

/// The request header version for this API version, which need not be a valid one. Returns `None` for an unknown key.
///
/// If an API is flexible from its oldest version, Kafka uses header version 2 for any version number.
#[inline]
pub fn request_header_version(key: ApiKey, version: i16) -> Option<i16> {
    let info = api_info(key)?;
    let flexible = version >= info.flexible_from || info.flexible_from <= info.min;
    Some(if flexible { 2 } else { 1 })
}

/// The response header version for this API version. Returns `None` for an unknown key.
///
/// ApiVersions always uses version 0, so that a client can read the response to a version that the broker does not
/// support.
#[inline]
pub fn response_header_version(key: ApiKey, version: i16) -> Option<i16> {
    let request = request_header_version(key, version)?;
    Some(if key == ApiKey::API_VERSIONS { 0 } else { request - 1 })
}
