# shellcheck shell=bash
# Shared by the sandbox and its machines.
set -euo pipefail

# Repeats a command that only reads until it succeeds, for two minutes.
await() {
    local end=$((SECONDS + 120))
    until "$@" &>/dev/null; do
        ((SECONDS < end)) || { "$@" && return; } || { echo "timed out waiting for: $*" >&2 && return 1; }
        sleep 0.3
    done
}

# daemon NAME COMMAND…: starts a program that outlives its caller, with a log that is kept after a failure.
daemon() {
    local name=$1
    shift
    setsid "$@" </dev/null >>"/share/logs/$name.log" 2>&1 &
}

# Prints the directories of a new cgroup with this name below each of the caller's.
cgroups_named() {
    local hierarchy path
    while IFS=: read -r _ hierarchy path; do
        hierarchy=${hierarchy#name=}
        echo "/sys/fs/cgroup/${hierarchy:-unified}${path%/}/$1"
    done </proc/self/cgroup
}

create_cgroups() {
    local group file
    for group; do
        mkdir -p "$group"
        # A cpuset admits no process while these are empty.
        for file in cpuset.cpus cpuset.mems; do
            [[ ! -e $group/$file ]] || cat "$group/../$file" >"$group/$file"
        done
    done
}

join_cgroups() {
    local group
    for group; do echo "$BASHPID" >"$group/cgroup.procs"; done
}

# Mounts proc, sys and run in the current directory, for the caller's namespaces. Of the kernel's settings, only those of its own
# network and cgroups are writable.
mount_kernel() {
    local pair file hierarchy
    mount -t tmpfs -o mode=755 tmpfs run
    mount -t proc proc proc
    mount --bind proc/sys proc/sys
    mount --bind proc/sys/net proc/sys/net
    mount -o remount,bind,ro proc/sys
    [[ ! -e proc/sysrq-trigger ]] || mount --bind -o ro proc/sysrq-trigger proc/sysrq-trigger

    # A kubelet insists on these values, and would set them for the whole kernel.
    for pair in vm/{overcommit_memory=1,panic_on_oom=0} kernel/{panic=10,panic_on_oops=1} \
        kernel/keys/{root_maxkeys=1000000,root_maxbytes=25000000}; do
        file=run/sysctl-$(basename "${pair%=*}")
        echo "${pair#*=}" >"$file"
        [[ ! -e proc/sys/${pair%=*} ]] || mount --bind -o ro "$file" "proc/sys/${pair%=*}"
    done

    mount -t sysfs -o ro sysfs sys
    mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
    while IFS=: read -r _ hierarchy _; do
        file=${hierarchy#name=}
        file=sys/fs/cgroup/${file:-unified}
        mkdir "$file"
        case $hierarchy in
            '') mount -t cgroup2 cgroup2 "$file" ;;
            name=*) mount -t cgroup -o "none,$hierarchy" cgroup "$file" ;;
            *) mount -t cgroup -o "$hierarchy" cgroup "$file" ;;
        esac
    done <proc/self/cgroup
}
