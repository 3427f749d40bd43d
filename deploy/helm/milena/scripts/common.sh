# shellcheck shell=bash
# Shared by the chart's scripts. All volumes are mounted beside that of the scripts.
# An upgrade changes them in running pods too, so a container that restarts may lack the newer variables and volumes.
set -o errexit -o nounset -o pipefail
# The scripts write keys and passwords.
umask o=

root=$(cd "$(dirname "$0")/.." && pwd)
run=$root/run
# Only the containers that sign have this volume, so no other chooses what they sign. Pods of earlier charts lack it.
signer=$root/signer
[[ -d $signer ]] || signer=$run

# Takes a level and a message.
log() {
  if [[ ${MILENA_LOG_FORMAT-} != json ]]; then
    echo "milena: $1: $2" >&2
    return
  fi
  local message=${2//\\/\\\\}
  message=${message//\"/\\\"}
  printf '{"timestamp":"%s","level":"%s","target":"milena_chart","message":"%s"}\n' \
    "$(date -u +%FT%T.%6NZ)" "$1" "${message//[[:cntrl:]]/ }"
}

fail() {
  log ERROR "$1"
  exit 1
}

# Runs a command, and logs its output only if it fails.
attempt() {
  local output
  output=$("$@" 2>&1) && return
  log WARN "$output"
  return 1
}

# Replaces a file atomically with the standard input, because a node reloads its stores at any time.
replace() {
  local new=$1.$BASHPID
  cat >"$new" || return
  if cmp -s "$new" "$1"; then rm "$new"; else mv "$new" "$1"; fi
}

# Issues this pod's certificate for the hosts in $signer/hosts, if the container has an authority's key and has not used it yet.
issue_certificate() {
  [[ -e $root/ca/tls.key ]] || return 0
  local host hosts names=() authority key certificate
  authority=$(<"$root/ca/tls.crt")
  [[ ! -e $run/node.pem || $(<"$run/node.pem") != *"$authority" ]] || return 0
  read -r -a hosts <"$signer/hosts"
  for host in "${hosts[@]}"; do
    if [[ $host =~ ^[0-9.]+$|: ]]; then names+=("IP:$host"); else names+=("DNS:$host"); fi
  done
  key=$(openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256) || return
  echo "$key" >"$signer/node.key"
  echo "$authority" >"$signer/issuer.crt"
  certificate=$(openssl req -x509 -key "$signer/node.key" -CA "$signer/issuer.crt" -CAkey "$root/ca/tls.key" -days 3650 \
    -subj "/OU=$NAMESPACE/CN=$RELEASE" \
    -addext basicConstraints=CA:false -addext "subjectAltName=$(IFS=, && echo "${names[*]}")") || return
  printf '%s\n' "$key" "$certificate" "$authority" | replace "$run/node.pem"
}

# Builds the stores from the mounted Secrets. A key store is one file with the key and its chain.
write_stores() {
  local name
  for name in node external; do
    [[ -d $root/$name ]] || continue
    printf '%s\n' "$(<"$root/$name/tls.key")" "$(<"$root/$name/tls.crt")" | replace "$run/$name.pem"
  done
  [[ -d $root/trust ]] || return 0
  printf '%s\n' "$(<"$root/trust/ca.crt")" "$EXTRA_AUTHORITIES" | replace "$run/ca.crt"
}

# Applies renewed Secrets, and runs the given command, for as long as the script's process runs.
follow_secrets() {
  while sleep 3 && kill -0 $$ 2>/dev/null; do
    attempt write_stores || true
    "$@" || true
  done
}

# The addresses with the given port of the service and of the first brokers. The service has only pods that are ready.
bootstrap_servers() {
  local index servers=$RELEASE.$NAMESPACE.svc:$1
  for ((index = 0; index < 5 && index < $(<"$root/chart/brokers"); index++)); do
    servers+=,$RELEASE-broker-$index.$RELEASE-nodes.$NAMESPACE.svc:$1
  done
  echo "$servers"
}

# Writes the profile with which the commands in this pod reach the cluster, as a node, and a file for Kafka's tools.
write_profile() {
  local settings=("bootstrap.servers=$(bootstrap_servers 9091)")
  if [[ -d $root/trust ]]; then
    settings+=(security.protocol=SSL ssl.{key,trust}store.type=PEM)
    settings+=("ssl.keystore.location=$run/node.pem" "ssl.truststore.location=$run/ca.crt")
  fi
  printf '%s\n' "${settings[@]}" >"$run/admin.properties"
  attempt milena profile set node "${settings[@]}"
  attempt milena profile use node
}
