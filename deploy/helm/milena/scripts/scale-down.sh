# shellcheck shell=bash
# scale-down.sh drain|unregister BROKERS CONTROLLERS [FLAG…]: takes the nodes beyond these counts out of the cluster.
# `drain` runs before the release changes, while the ConfigMap has the previous counts, and `unregister` after it.
source "$(dirname "$0")/common.sh"

step=$1
brokers=$2
controllers=$3
shift 3

if [[ $step == drain ]]; then
  fixed=$(<"$root/chart/fixed")
  [[ ${FIXED-$fixed} == "$fixed" ]] || fail "these values cannot change in an upgrade: $fixed"
  # Other changes must also work while the cluster is down.
  ((brokers < $(<"$root/chart/brokers") || controllers < $(<"$root/chart/controllers"))) || exit 0
else
  set -- "$@" --unregister
fi

# A node's pod has its stores already.
if [[ ! -e $run/server.properties ]]; then
  echo "$RELEASE" >"$signer/hosts"
  write_stores
  follow_secrets true &
fi
write_profile
# As process 1 of its container, the command would ignore SIGTERM, and go on after a rollback has deleted its job.
trap 'kill $!' TERM
# The limits are those of values.schema.json.
milena cluster shrink --execute "$@" --brokers "$(seq -s , "$brokers" 500)" \
  --controllers "$(seq -s , $((FIRST_CONTROLLER_ID + controllers)) $((FIRST_CONTROLLER_ID + 9)))" &
wait $!
