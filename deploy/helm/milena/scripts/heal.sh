# shellcheck shell=bash
# Heals the cluster, with the identity of a node. Its arguments are further flags of `milena cluster heal`.
source "$(dirname "$0")/common.sh"

write_stores
[[ ! -d $root/trust ]] || follow_secrets true &
write_profile
exec milena cluster heal --execute --watch "$@"
