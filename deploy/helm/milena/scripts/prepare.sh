# shellcheck shell=bash
# The init container of a pod: finds a node's rack and external address, and issues the pod's certificate.
source "$(dirname "$0")/common.sh"
# Process 1 of a container ignores the signals that it does not handle.
trap 'exit 143' TERM

# Repeats a command until it succeeds, and puts its output in the variable `found`.
await() {
  until found=$("$@" 2>"$run/error"); do
    log WARN "$(<"$run/error")"
    sleep 5
  done
}

external_host() {
  local hosts
  if [[ -n $EXTERNAL_DOMAIN ]]; then
    echo "$POD.$EXTERNAL_DOMAIN"
  elif [[ -n $EXTERNAL_HOSTS ]]; then
    read -r -a hosts <<<"$EXTERNAL_HOSTS"
    echo "${hosts[${POD##*-}]}"
  elif [[ $EXTERNAL_TYPE == NodePort ]]; then
    milena kubernetes node-address "$NODE"
  else
    milena kubernetes load-balancer "$POD"
  fi
}

if [[ -v RACK_LABEL ]]; then
  await milena kubernetes node-label "$NODE" "$RACK_LABEL"
  echo "$found" >"$run/rack"
fi

read -r -a names <<<"$CERTIFICATE_HOSTS"
if [[ -v EXTERNAL_TYPE ]]; then
  await external_host
  host=$found
  names+=("$host")
  [[ $host != *:* ]] || host=[$host]
  [[ $EXTERNAL_TYPE != NodePort ]] || ((EXTERNAL_PORT += ${POD##*-}))
  echo "$host:$EXTERNAL_PORT" >"$run/external-address"
fi
if [[ -v BOOTSTRAP_HOST ]]; then
  found=$BOOTSTRAP_HOST
  [[ -n $found ]] || await milena kubernetes load-balancer "$RELEASE-bootstrap"
  names+=("$found")
fi
echo "${names[*]}" >"$signer/hosts"
rm -f "$run/node.pem"
attempt issue_certificate
