# shellcheck shell=bash
# Runs a node. It adds the settings that differ by pod to its arguments, which are those of `milena start`.
source "$(dirname "$0")/common.sh"
trap 'exit 143' TERM

# Sets the users whose passwords have changed in the Secret since this pod started.
set_users() {
  local file password user
  mkdir -p "$run/users"
  for file in "$root"/users/*; do
    user=${file##*/}
    if [[ ! -f $file ]] || cmp -s "$file" "$run/users/$user"; then continue; fi
    # A copy, so that a change during the command is not taken as applied.
    password=$run/password
    cat "$file" >"$password"
    attempt milena user set --password-file "$password" -- "$user" || continue
    mv "$password" "$run/users/$user"
    log INFO "set the password of $user"
  done
}

# The first controller has stored min.insync.replicas as the cluster's dynamic default, which hides the static setting.
# Only a change of `config` is applied, so that a restart does not undo an operator's own default.
set_min_isr() {
  local file=$root/volumes/data/min-insync-replicas wanted
  local is_configured=$file.configured
  [[ -v HAS_MIN_ISR || -e $is_configured ]] || return 0

  wanted=$(sed -n 's/^min\.insync\.replicas=\([0-9]*\)$/\1/p' "$run/server.properties")
  wanted=${wanted:-1}
  if [[ ! -s $file || $wanted != "$(<"$file")" ]]; then
    attempt milena config set broker default "min.insync.replicas=$wanted" || return
    log INFO "set the cluster's default min.insync.replicas to $wanted"
  fi

  # The 1 of a small cluster is nobody's choice, so it is remembered until the cluster has grown.
  if [[ -v HAS_MIN_ISR || $wanted == 1 ]]; then
    attempt replace "$file" <<<"$wanted" && : >"$is_configured"
  else
    rm -f "$file" "$is_configured"
  fi
  return 0
}

# Broker 0 applies the values that are stored in the cluster.
apply_values() {
  [[ $id == 0 ]] || return 0
  set_users
  [[ -v is_min_isr_set ]] || { set_min_isr && is_min_isr_set=true; }
}

listeners=()
advertised=()
# Takes the listener's name, its port, and its advertised address unless that is the pod's.
listen() {
  listeners+=("$1://:$2")
  advertised+=("$1://${3-$POD.$RELEASE-nodes.$NAMESPACE.svc:$2}")
}

# The sizes come from the ConfigMap, so that a removed voter cannot add itself again by a restart.
index=${POD##*-}
id=$((FIRST_ID + index))
((index < $(<"$root/chart/${COMPONENT}s"))) || fail "$POD is not in the release: scale with helm upgrade, not with kubectl"

roles=()
is_voter=false
if [[ $COMPONENT == broker ]]; then
  roles+=(broker)
  listen INTERNAL 9091
  listen CLIENT 9092
  [[ ! -e $run/external-address ]] || listen EXTERNAL 9094 "$(<"$run/external-address")"
  for listener in ${LISTENERS-}; do
    IFS=: read -r name port first_port step <<<"$listener"
    if [[ -z $first_port ]]; then
      listen "$name" "$port"
    else
      address=$(<"$run/external-address")
      listen "$name" "$port" "${address%:*}:$((first_port + step * index))"
    fi
  done
fi
if ((FIRST_ID == FIRST_CONTROLLER_ID && index < $(<"$root/chart/controllers"))); then
  is_voter=true
  roles+=(controller)
  listen CONTROLLER 9093
fi

attempt write_stores
write_profile
(
  IFS=,
  echo "node.id=$id"
  echo "process.roles=${roles[*]}"
  echo "listeners=${listeners[*]}"
  echo "advertised.listeners=${advertised[*]}"
  echo "controller.quorum.auto.join.enable=$is_voter"
  [[ ! -e $run/rack ]] || echo "broker.rack=$(<"$run/rack")"
) >"$run/pod.properties"

if [[ -v SUPER_USERS ]]; then
  subject=$(openssl x509 -in "$run/node.pem" -noout -subject -nameopt RFC2253,-esc_msb)
  subject=${subject#subject=}
  [[ -n $subject ]] || fail "the nodes' certificate needs a subject, such as CN=$RELEASE"
  set -- "$@" "--override=super.users=User:$subject;$SUPER_USERS"
fi

# All settings, for commands such as `milena doctor --config`.
for setting in "${@#--override=}"; do
  setting=${setting//\\/\\\\}
  echo "${setting//$'\n'/\\n}"
done | cat "$run/pod.properties" - >"$run/server.properties"

if [[ -v MAINTENANCE ]]; then
  log WARN "the node does not start, because the value maintenance is true"
  trap 'exit 0' TERM
  while :; do sleep 1; done
fi
follow_secrets apply_values &
exec milena start --config "$run/pod.properties" --auto-format --peers "$(<"$root/chart/peers")" "$@"
