//! Amazon MSK's IAM login over OAUTHBEARER, with the settings of AWS's library for Java clients (aws-msk-iam-auth).

mod identity;
mod token;

use std::collections::BTreeMap;
use std::io;

use jiff::Timestamp;

pub use self::identity::{AwsFinder, AwsIdentity, AwsKeys, AwsOptions, set_aws_finder};
use super::{LOGIN_HANDLER, client_message};
use crate::properties::{Properties, SecurityError};
use crate::sasl::{CLIENT_HANDLER, Mechanism, TokenError, jaas};

/// AWS's own mechanism, which carries the same signature.
pub(in crate::sasl) const AWS_MECHANISM: &str = "AWS_MSK_IAM";
/// The remedy for a client file of that mechanism.
pub(in crate::sasl) const MSK_SETTINGS: &str = "For Amazon MSK's IAM login, set sasl.mechanism=OAUTHBEARER, put \
    org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule into sasl.jaas.config, set \
    sasl.login.callback.handler.class=software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler, and remove \
    sasl.client.callback.handler.class. The port and the IAM policy stay the same";
pub(in crate::sasl) const MSK_PACKAGE: &str = "software.amazon.msk.auth.iam.";
const HANDLER: &str = "software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";

const PROFILE: &str = "awsProfileName";
/// Milena's own JAAS option, named like that of an object store. AWS's library ignores it.
const INSTANCE: &str = "instance_credentials";
/// The options of AWS's library that do not change the identity, unless there is an `awsRoleArn`.
const IGNORED: [&str; 7] = [
    "awsAddDefaultProviders",
    "awsDebugCreds",
    "awsMaxBackOffTimeMs",
    "awsMaxRetries",
    "awsRoleSessionName",
    "awsShouldUseFips",
    "awsStsRegion",
];
const USER_AGENT: &str = concat!("milena/", env!("CARGO_PKG_VERSION"));

pub(in crate::sasl) struct MskLogin(Box<dyn AwsIdentity>);

impl MskLogin {
    /// Whether a client's settings name a class of AWS's library.
    pub(in crate::sasl) fn is_selected(properties: &Properties) -> bool {
        let mut handlers = [LOGIN_HANDLER, CLIENT_HANDLER].into_iter().filter_map(|key| properties.get(key));
        handlers.any(|class| class.starts_with(MSK_PACKAGE))
    }

    /// Chooses the source of the keys. It sends no request.
    pub(in crate::sasl) fn new(properties: &Properties) -> Result<Self, SecurityError> {
        if properties.get(LOGIN_HANDLER) != Some(HANDLER) {
            return Err(properties.error(LOGIN_HANDLER, format!("it is not the handler for IAM. {MSK_SETTINGS}")));
        }
        if let Some(class) = properties.get(CLIENT_HANDLER).filter(|class| *class != HANDLER) {
            return Err(properties.error(CLIENT_HANDLER, format!("{class:?} is not supported. {MSK_SETTINGS}")));
        }

        let jaas::Context { source, modules } = jaas::load_modules(properties, None, Mechanism::OAuthBearer)?;
        let options = parse_options(&modules[0].options).map_err(|error| properties.error(source, error))?;
        identity::find(options).map(Self).map_err(|error| properties.error(LOGIN_HANDLER, error))
    }

    /// The client's first message. It blocks. Each has a new token, because signing needs no request.
    pub(in crate::sasl) fn message(&self, host: &str) -> Result<String, TokenError> {
        let error = |is_retriable, source| TokenError { is_retriable, origin: "Amazon MSK's IAM login", source };
        let Some(region) = region_of(host).or(self.0.region()) else {
            let reason = format!("the host name {host} has no region; set AWS_REGION to that of the cluster");
            return Err(error(false, io::Error::other(reason)));
        };

        let keys = self.0.keys().map_err(|cause| error(true, cause))?;
        Ok(client_message(&token::sign(&keys, region, Timestamp::now(), USER_AGENT), ""))
    }
}

/// A JAAS option of AWS's library. To ignore it could log in as another identity than the intended one.
#[derive(Debug, thiserror::Error)]
enum UnsupportedOption {
    #[error(
        "the option {0} is not supported, because Milena assumes no role with other keys. Remove the awsRole options, \
         and give the process the role by a web identity, as its container's or instance's role, or as temporary keys \
         in the profile of {PROFILE}"
    )]
    Role(String),
    #[error("the option awsMskRegionProvider is not supported, because Java classes cannot be loaded; set AWS_REGION")]
    RegionProvider,
    #[error("the option {0:?} is not supported; remove it, or choose the credentials with {PROFILE}")]
    Unknown(String),
}

fn parse_options(options: &BTreeMap<String, String>) -> Result<AwsOptions<'_>, UnsupportedOption> {
    let is_accepted = |name: &str| !name.starts_with("aws") || name == PROFILE || IGNORED.contains(&name);
    if let Some(name) = options.keys().find(|name| !is_accepted(name)) {
        return Err(match name.as_str() {
            "awsMskRegionProvider" => UnsupportedOption::RegionProvider,
            _ if name.starts_with("awsRole") => UnsupportedOption::Role(name.clone()),
            _ => UnsupportedOption::Unknown(name.clone()),
        });
    }

    Ok(AwsOptions {
        profile: options.get(PROFILE).map(String::as_str),
        uses_instance: options.get(INSTANCE).is_some_and(|value| value.eq_ignore_ascii_case("true")),
    })
}

/// The region in a name such as `b-1.orders.a1b2c3.c4.kafka.eu-west-1.amazonaws.com`. It precedes the configured one,
/// because the signature must have the broker's region, and the client may run in another.
fn region_of(host: &str) -> Option<&str> {
    let host = host.trim_end_matches('.');
    let domains = [".amazonaws.com", ".amazonaws.com.cn", ".amazonaws.eu", ".api.aws"];
    let mut labels = domains.into_iter().find_map(|domain| host.strip_suffix(domain))?.rsplit('.');
    let region = labels.next()?;
    // The name of a load balancer or an instance has its region elsewhere.
    labels.next()?.starts_with("kafka").then_some(region)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_of_an_msk_broker_has_a_region() {
        for (host, region) in [
            ("b-1.orders.a1b2c3.c4.kafka.eu-west-1.amazonaws.com", Some("eu-west-1")),
            ("b-2-public.us-east-1.a1b2c3.c4.kafka.us-gov-west-1.amazonaws.com.", Some("us-gov-west-1")),
            ("boot-a1b2c3.c1.kafka-serverless.ap-southeast-2.amazonaws.com", Some("ap-southeast-2")),
            ("b-1.orders.a1b2c3.c2.kafka.cn-north-1.amazonaws.com.cn", Some("cn-north-1")),
            ("kafka-0123.elb.eu-west-1.amazonaws.com", None),
            ("kafka.eu-west-1.example.com", None),
            ("kafka.amazonaws.com", None),
            ("127.0.0.1", None),
        ] {
            assert_eq!(region_of(host), region, "{host}");
        }
    }
}
