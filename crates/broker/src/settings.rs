//! Converts the broker's configuration to the settings of the network layer.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use milena_config::BrokerConfig;
use milena_config::broker::Listener;
use milena_net::{ConnectionLimits, ListenerConfig, ListenerLimits, NetConfig, address};

/// The busy share of one reactor from which requests lose more in its queue than by waking other threads.
const SPREAD_LOAD: f64 = 0.75;

/// The network layer's configuration. Without `num.network.threads` there is one reactor per core. Without
/// `socket.receive.buffer.bytes` and `socket.send.buffer.bytes` the OS sizes the socket buffers, because Kafka's
/// default of 100 KiB makes receiving large requests cost 50% more.
pub fn net_config(config: &BrokerConfig) -> NetConfig {
    let limit = |limit: i32| usize::try_from(limit).unwrap_or(0);
    let receive_memory = u64::try_from(config.queued_max_request_bytes()).ok();
    let given = |value: Option<i32>| usize::try_from(value?).ok();
    let defaults = NetConfig::default();
    // A write to a hung disk stops its reactor, which must not have all clients of the other disks.
    let shares_reactor = config.explicit_num_network_threads().is_none() && config.log_dirs().len() == 1;
    NetConfig {
        listeners: config.broker_listeners().map(listener_config).collect(),
        reactors: given(config.explicit_num_network_threads()),
        spread_load: shares_reactor.then_some(SPREAD_LOAD),
        max_frame_bytes: match config.memory_budget() {
            Some(budget) => usize::try_from(budget.largest_request()).unwrap_or(usize::MAX),
            None => limit(config.socket_request_max_bytes()),
        },
        max_idle: config.connections_max_idle(),
        connections: connection_limits(config),
        send_buffer_bytes: given(config.explicit_socket_send_buffer_bytes()),
        receive_buffer_bytes: given(config.explicit_socket_receive_buffer_bytes()),
        backlog: u32::try_from(config.socket_listen_backlog_size()).unwrap_or(50),
        max_receive_memory_bytes: receive_memory.unwrap_or(defaults.max_receive_memory_bytes),
        may_overdraw: config.memory_budget().is_some(),
        max_default_reactors: config.memory_budget().map_or(usize::MAX, |budget| budget.max_network_threads()),
        inter_broker_listener: Some(config.inter_broker_listener_name().to_uppercase().into()),
        // A start that waits for other nodes can take long. Refused clients go to another broker meanwhile.
        refuse_until_started: true,
        ..defaults
    }
}

pub(crate) fn listener_config(listener: &Listener) -> ListenerConfig {
    ListenerConfig { name: listener.name.as_str().into(), host: listener.host.clone(), port: listener.port }
}

/// The limits on connections.
pub(crate) fn connection_limits(config: &BrokerConfig) -> ConnectionLimits {
    let limit = |limit: i32| usize::try_from(limit).unwrap_or(0);
    ConnectionLimits {
        max: limit(config.max_connections()),
        max_per_ip: limit(config.max_connections_per_ip()),
        per_ip_overrides: per_ip_overrides(config),
        max_rate: u32::try_from(config.max_connection_creation_rate()).unwrap_or(0),
        rate_window: config.quota_window_size() * (config.quota_window_num().unsigned_abs() - 1).max(1),
        max_rate_delay: config.quota_window_size(),
        listeners: listener_limits(config),
    }
}

fn listener_limits(config: &BrokerConfig) -> HashMap<Arc<str>, ListenerLimits> {
    let limits = |name: &str| {
        let limit = |key| config.for_listener(name, key).integer().and_then(|n| u32::try_from(n).ok()).unwrap_or(0);
        ListenerLimits { max: limit("max.connections") as usize, max_rate: limit("max.connection.creation.rate") }
    };
    config.broker_listeners().map(|listener| (listener.name.as_str().into(), limits(&listener.name))).collect()
}

/// Whether the connection limits differ between two configurations.
pub(crate) fn changes_connection_limits(old: &BrokerConfig, new: &BrokerConfig) -> bool {
    old.max_connections() != new.max_connections()
        || old.max_connections_per_ip() != new.max_connections_per_ip()
        || old.max_connections_per_ip_overrides() != new.max_connections_per_ip_overrides()
        || old.max_connection_creation_rate() != new.max_connection_creation_rate()
        || listener_limits(old) != listener_limits(new)
}

/// Per-address connection limits. A host name resolves to a single address, as in Kafka.
fn per_ip_overrides(config: &BrokerConfig) -> HashMap<IpAddr, usize> {
    let resolve = |(host, limit): (String, i32)| match address::resolve(&host, 0) {
        Ok(address) => Some((address.ip(), usize::try_from(limit).unwrap_or(0))),
        Err(error) => {
            tracing::warn!(%host, %error, "an entry of max.connections.per.ip.overrides has no effect");
            None
        }
    };
    config.max_connections_per_ip_overrides().into_iter().filter_map(resolve).collect()
}

#[cfg(test)]
mod tests {
    use milena_config::Settings;

    use super::*;

    #[test]
    fn the_system_sizes_the_buffers_of_sockets_unless_they_are_set() {
        let buffers = |set: &[(&str, &str)]| {
            let mut settings = Settings::new();
            set.iter().for_each(|(key, value)| settings.override_flag(&format!("{key}={value}")).unwrap());
            let net = net_config(&BrokerConfig::load(&settings).unwrap());
            (net.receive_buffer_bytes, net.send_buffer_bytes)
        };
        assert_eq!(buffers(&[]), (None, None));
        let set = [("socket.receive.buffer.bytes", "102400"), ("socket.send.buffer.bytes", "-1")];
        assert_eq!(buffers(&set), (Some(102_400), None));
    }

    #[test]
    fn connections_share_a_reactor_only_with_one_disk_and_the_default_threads() {
        let loads = ["log.dirs=/a", "log.dirs=/a,/b", "num.network.threads=3"].map(|setting| {
            let mut settings = Settings::new();
            settings.override_flag(setting).unwrap();
            net_config(&BrokerConfig::load(&settings).unwrap()).spread_load
        });
        assert_eq!(loads, [Some(SPREAD_LOAD), None, None]);
    }

    #[test]
    fn an_override_is_keyed_by_the_address_that_a_peer_has() {
        let mut settings = Settings::new();
        settings.override_flag("max.connections.per.ip.overrides=::ffff:10.0.0.1:1, ::1 : 2,10.0.0.3:-1,").unwrap();
        let limits = connection_limits(&BrokerConfig::load(&settings).unwrap());
        let expected = [("10.0.0.1", 1), ("::1", 2), ("10.0.0.3", 0)].map(|(ip, limit)| (ip.parse().unwrap(), limit));
        assert_eq!(limits.per_ip_overrides, HashMap::from(expected));
    }
}
