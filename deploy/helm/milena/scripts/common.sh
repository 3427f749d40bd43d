# shellcheck shell=bash
# Shared by the chart's scripts. All volumes are mounted beside that of the scripts.
set -o errexit -o nounset -o pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
run=$root/run

fail() {
  echo "milena: $1" >&2
  exit 1
}

# Replaces a file atomically with the standard input, because a node reloads its stores at any time.
replace() {
  local new=$1.$BASHPID
  cat >"$new"
  if cmp -s "$new" "$1"; then rm "$new"; else mv "$new" "$1"; fi
}

# Issues this pod's certificate for the given hosts, if the pod has the authority's key.
issue_certificate() {
  [[ -e $root/ca/tls.key ]] || return 0
  local host names=()
  for host; do
    if [[ $host =~ ^[0-9.]+$|: ]]; then names+=("IP:$host"); else names+=("DNS:$host"); fi
  done
  openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$run/node.pem"
  openssl req -x509 -key "$run/node.pem" -CA "$root/ca/tls.crt" -CAkey "$root/ca/tls.key" -days 3650 \
    -subj "/OU=$NAMESPACE/CN=$RELEASE" -out "$run/node.crt" \
    -addext basicConstraints=CA:false -addext "subjectAltName=$(IFS=, && echo "${names[*]}")"
  cat "$run/node.crt" "$root/ca/tls.crt" >>"$run/node.pem"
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

# Writes the profile with which the commands in this pod reach the cluster, as a node.
write_profile() {
  local settings=("bootstrap.servers=$RELEASE.$NAMESPACE.svc:9091")
  if [[ -d $root/trust ]]; then
    settings+=(security.protocol=SSL ssl.{key,trust}store.type=PEM)
    settings+=("ssl.keystore.location=$run/node.pem" "ssl.truststore.location=$run/ca.crt")
  fi
  milena profile set node "${settings[@]}" >/dev/null
  milena profile use node >/dev/null
}
