# shellcheck shell=bash
# Issues the pod's certificate again when the authority changes. Its container has the authority's key, and opens no port.
source "$(dirname "$0")/common.sh"
trap 'exit 0' TERM

while :; do
  attempt issue_certificate || true
  # A signal ends `wait` at once.
  sleep 3 &
  wait $!
done
