# shellcheck shell=bash
# Runs the console. It has no credentials: visitors log in as themselves.
source "$(dirname "$0")/common.sh"

write_stores
echo "$CLIENT_CONFIG" >"$run/client.properties"
exec milena console --command-config "$run/client.properties" --listen "${LISTEN_HOST-0.0.0.0}:9080" "$@"
