//! DescribeConfigs. v1: synonyms, source. v3: type, documentation. v4: flexible.

use std::borrow::Cow;
use std::collections::BTreeSet;

use milena_acl::Operation;
use milena_config::describe::{self, Entry, Options, Source, Synonym};
use milena_config::enforcement::Enforcement;
use milena_config::policy::{DIFFERING_KEYS_KEY, UNENFORCING_NODES_KEY};
use milena_config::{BrokerConfig, Overrides};
use milena_metadata::{ApiError, POLICY_VERSION, validate_topic_name};
use milena_metadata::{ConfigResource, ConfigResourceType};
use milena_net::Outgoing;
use milena_protocol::messages::describe_configs_request::{DescribeConfigsRequest, DescribeConfigsResource};
use milena_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};
use milena_protocol::{ApiKey, ErrorCode};

use crate::guarded::{GuardedImage, GuardedMetadata};
use crate::log_levels;
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, RequestError, ResponseBudget};
use milena_types::BrokerId;

/// Returns the configs of topics, brokers, loggers, groups and client metrics subscriptions.
pub(in crate::handlers) const API: Api<GuardedMetadata> =
    Api::per_resource(ApiKey::DESCRIBE_CONFIGS, 1..=4, ListenerKind::Broker, Cost::Admin, Handler::Now(handle));

fn handle(call: &Call<'_>, metadata: &GuardedMetadata, out: &mut Outgoing) -> Result<(), RequestError> {
    let image = metadata.image(&call.session.caller);
    let config = metadata.config();
    let enforcement = match metadata.controller_policies() {
        Some(statics) => Enforcement::new(&config, &statics),
        None if has_enforcing_controllers(&image) => Enforcement::Same,
        None => Enforcement::None,
    };
    respond(call, &Described { image: &image, config: &config, node: config.node_id(), enforcement }, out)
}

fn has_enforcing_controllers(image: &GuardedImage<'_>) -> bool {
    let mut controllers = image.cluster().controllers().peekable();
    controllers.peek().is_some() && controllers.all(|controller| controller.features.contains_key(POLICY_VERSION))
}

/// Responds to DescribeConfigs on the controller with `config`, which includes the dynamic settings.
///
/// # Errors
/// When the request is malformed or the response is too large.
pub fn describe_configs(
    call: &Call<'_>,
    image: &GuardedImage<'_>,
    config: &BrokerConfig,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    respond(call, &Described { image, config, node: config.node_id(), enforcement: Enforcement::Same }, out)
}

fn respond(call: &Call<'_>, described: &Described<'_>, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: DescribeConfigsRequest<'_> = call.request()?;
    let budget = ResponseBudget::new(call.session).with_stored_state(described.image.topic_count() * TOPIC_BYTES);
    call.respond(out, &response(&request, described, budget)?)
}

/// Response budget charged per resource on top of its entries, because selecting the requested entries also takes time.
const RESOURCE_BYTES: usize = 2048;
/// The charge for a topic with all its entries. Tools describe all topics in one request.
const TOPIC_BYTES: usize = 10 << 10;

fn response<'r>(
    request: &'r DescribeConfigsRequest<'r>,
    described: &Described<'_>,
    mut budget: ResponseBudget,
) -> Result<DescribeConfigsResponse<'r>, RequestError> {
    let is_known = |resource: &DescribeConfigsResource<'_>| kind_of(resource).is_some();
    let all_known = request.resources.iter().all(is_known);
    let result = |resource: &'r DescribeConfigsResource<'r>| {
        let entries = if all_known {
            described.entries(resource, request)
        } else {
            Err(invalid("a resource of the request has an unknown type"))
        };
        budget.take(RESOURCE_BYTES + entries.iter().flatten().map(bytes_of).sum::<usize>())?;
        Ok(outcome(resource, entries))
    };
    let results = request.resources.iter().map(result).collect::<Result<_, RequestError>>()?;
    Ok(DescribeConfigsResponse { results, ..Default::default() })
}

/// Memory used by an entry, in bytes.
fn bytes_of(entry: &Entry) -> usize {
    let text = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    let synonym = |synonym: &Synonym| size_of::<Synonym>() + synonym.name.len() + text(&synonym.value);
    let synonyms: usize = entry.synonyms.iter().map(synonym).sum();
    size_of::<Entry>() + entry.name.len() + text(&entry.value) + text(&entry.documentation) + synonyms
}

/// The sources of the configs.
struct Described<'i> {
    image: &'i GuardedImage<'i>,
    config: &'i BrokerConfig,
    /// This node's id.
    node: BrokerId,
    enforcement: Enforcement,
}

/// The resource's type, if that type has configs.
fn kind_of(resource: &DescribeConfigsResource<'_>) -> Option<ConfigResourceType> {
    let kind = ConfigResourceType(resource.resource_type);
    let known = [
        ConfigResourceType::TOPIC,
        ConfigResourceType::BROKER,
        ConfigResourceType::BROKER_LOGGER,
        ConfigResourceType::CLIENT_METRICS,
        ConfigResourceType::GROUP,
    ];
    known.contains(&kind).then_some(kind)
}

impl Described<'_> {
    fn entries(
        &self,
        resource: &DescribeConfigsResource<'_>,
        request: &DescribeConfigsRequest<'_>,
    ) -> Result<Vec<Entry>, ApiError> {
        let keys: Option<BTreeSet<&str>> =
            resource.configuration_keys.as_ref().map(|keys| keys.iter().map(|key| &**key).collect::<BTreeSet<_>>());
        let options = Options {
            keys: keys.as_ref(),
            synonyms: request.include_synonyms,
            documentation: request.include_documentation,
        };
        let name = &*resource.resource_name;
        static NONE: Overrides = Overrides::new();
        let kind = ConfigResourceType(resource.resource_type);
        let overrides = self
            .image
            .configs(Operation::DescribeConfigs, &ConfigResource { kind, name: name.to_owned() })
            .map_err(ApiError::described)?
            .unwrap_or(&NONE);
        match kind {
            ConfigResourceType::TOPIC => self.topic(name, overrides, options),
            ConfigResourceType::BROKER if name.is_empty() => Ok(describe::broker_default(self.config, options)),
            ConfigResourceType::BROKER => {
                self.check_broker(name, " or empty string,")?;
                let mut entries = describe::broker(self.config, options);
                if options.names(UNENFORCING_NODES_KEY) {
                    entries.push(self.unenforcing_nodes());
                }
                if let Enforcement::Different { keys, .. } = &self.enforcement
                    && options.names(DIFFERING_KEYS_KEY)
                {
                    let names = Vec::from_iter(keys.iter().map(|(key, _)| key.as_str()));
                    entries.push(Entry::report(DIFFERING_KEYS_KEY, &names.join(","), Source::Default));
                    let values = keys.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));
                    entries.extend(values.map(|(key, value)| Entry::report(key, value, Source::Default)));
                }
                Ok(entries)
            }
            ConfigResourceType::BROKER_LOGGER => {
                self.check_broker(name, "")?;
                let cluster = self.image.caller.cluster(Operation::DescribeConfigs).map_err(ApiError::described)?;
                let levels = log_levels::describe(&cluster);
                Ok(describe::loggers(levels.iter().map(|(name, level)| (*name, level.as_str())), options))
            }
            ConfigResourceType::CLIENT_METRICS if name.is_empty() => {
                Err(invalid("Client metrics subscription name must not be empty"))
            }
            ConfigResourceType::CLIENT_METRICS => Ok(describe::client_metrics(overrides, options)),
            _ if name.is_empty() => Err(invalid("Group name must not be empty")),
            _ => Ok(describe::group(self.config, overrides, options)),
        }
    }

    fn topic(&self, name: &str, overrides: &Overrides, options: Options<'_>) -> Result<Vec<Entry>, ApiError> {
        validate_topic_name(name)?;
        let topic = self.image.topic(Operation::DescribeConfigs, name).map_err(|code| ApiError::new(code, ""))?;
        let mut entries = describe::topic(self.config, overrides, options);
        if self.image.raises_min_isr(topic) {
            describe::raise_min_isr(&mut entries);
        }
        entries.extend(describe::topic_policies(self.config, &self.enforcement, name, options));
        Ok(entries)
    }

    /// The registered nodes that run Kafka or a release without topic policies.
    fn unenforcing_nodes(&self) -> Entry {
        let cluster = self.image.cluster();
        let brokers = cluster.brokers().map(|broker| (broker.id, &broker.features));
        let controllers = cluster.controllers().map(|controller| (controller.id, &controller.features));
        let lacking = brokers.chain(controllers).filter(|(_, features)| !features.contains_key(POLICY_VERSION));

        let ids = Vec::from_iter(lacking.map(|(id, _)| id).collect::<BTreeSet<_>>().iter().map(BrokerId::to_string));
        Entry::report(UNENFORCING_NODES_KEY, &ids.join(","), Source::Default)
    }

    /// Only this node's configs can be requested. `also` lists other accepted names for the error message.
    fn check_broker(&self, name: &str, also: &str) -> Result<(), ApiError> {
        match name.parse::<BrokerId>() {
            Ok(id) if id == self.node => Ok(()),
            Ok(id) => Err(invalid(format!("Unexpected broker id, expected {}{also} but received {id}", self.node))),
            Err(_) => Err(invalid(format!("Broker id must be an integer, but it is: {name}"))),
        }
    }
}

fn invalid(message: impl Into<Cow<'static, str>>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}

fn outcome<'r>(
    resource: &'r DescribeConfigsResource<'r>,
    entries: Result<Vec<Entry>, ApiError>,
) -> DescribeConfigsResult<'r> {
    let mut result = DescribeConfigsResult {
        error_message: Some(Cow::Borrowed("")),
        resource_type: resource.resource_type,
        resource_name: Cow::Borrowed(&resource.resource_name),
        ..Default::default()
    };
    match entries {
        Ok(entries) => result.configs = entries.into_iter().map(entry).collect(),
        Err(rejection) => (result.error_code, result.error_message) = (rejection.code.0, rejection.message),
    }
    result
}

fn entry(entry: Entry) -> DescribeConfigsResourceResult<'static> {
    let synonym = |synonym: Synonym| DescribeConfigsSynonym {
        name: Cow::Owned(synonym.name),
        value: synonym.value.map(Cow::Owned),
        source: synonym.source.code(),
    };
    DescribeConfigsResourceResult {
        name: Cow::Owned(entry.name),
        value: entry.value.map(Cow::Owned),
        read_only: entry.read_only,
        config_source: entry.source.code(),
        is_sensitive: entry.sensitive,
        synonyms: entry.synonyms.into_iter().map(synonym).collect(),
        config_type: entry.kind,
        documentation: entry.documentation.map(Cow::Owned),
    }
}

#[cfg(test)]
mod tests;
