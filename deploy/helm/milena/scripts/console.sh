# shellcheck shell=bash
# Runs the console. It has no credentials: visitors log in as themselves.
source "$(dirname "$0")/common.sh"

write_stores
[[ ! -d $root/trust ]] || follow_secrets true &
printf '%s\n' "$CLIENT_CONFIG" "bootstrap.servers=$(bootstrap_servers "${BOOTSTRAP_PORT-9092}")" >"$run/client.properties"
# On Linux, this address of IPv6 also accepts IPv4.
if [[ -e /proc/net/if_inet6 ]]; then any='[::]'; else any=0.0.0.0; fi
exec milena console --command-config "$run/client.properties" --listen "$any:9080" "$@"
