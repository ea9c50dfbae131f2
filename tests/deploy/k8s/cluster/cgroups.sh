# shellcheck shell=bash
# The cluster's control groups, for cgroup v1 and v2. $work/cgroups lists its parent group in each hierarchy.
parents=${work:?}/cgroups

is_cgroup_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

# Prints the reason if no kubelet can run here.
cgroup_obstacle() {
    local controller
    for controller in cpu memory pids; do
        if is_cgroup_v2; then
            grep -qw $controller /sys/fs/cgroup/cgroup.subtree_control && [ -w /sys/fs/cgroup ]
        else
            [ -w /sys/fs/cgroup/$controller/cgroup.procs ]
        fi || { echo "cannot create control groups with the controller $controller"; return; }
    done
}

# delegate GROUP: gives the children of a v2 group all its controllers.
delegate() { sed -E 's/[^ ]+/+&/g' "$1/cgroup.controllers" >"$1/cgroup.subtree_control"; }

# Creates the parents, with eight times the weight of a process, so that leases do not end because of other work.
create_cgroups() {
    local name controllers parent
    name=$(basename "$work")
    if is_cgroup_v2; then
        # Not below the caller's group: a group that has processes cannot delegate controllers.
        parent=/sys/fs/cgroup/$name
        echo "$parent" >"$parents"
        mkdir "$parent"
        delegate "$parent"
        echo 800 >"$parent/cpu.weight"
        return
    fi
    while IFS=: read -r _ controllers parent; do
        [ -n "$controllers" ] || continue
        parent=/sys/fs/cgroup/${controllers#name=}${parent%/}/$name
        echo "$parent" >>"$parents"
        mkdir "$parent"
        case $controllers in
            cpuset)
                cat "$parent/../cpuset.cpus" >"$parent/cpuset.cpus"
                cat "$parent/../cpuset.mems" >"$parent/cpuset.mems"
                echo 1 >"$parent/cgroup.clone_children" ;;
            cpu | cpu,*) echo 8192 >"$parent/cpu.shares" ;;
        esac
    done </proc/self/cgroup
}

# enter_cgroup NAME: moves this shell to a group below the parents.
enter_cgroup() {
    local parent
    while read -r parent; do
        mkdir -p "$parent/$1"
        echo $$ >"$parent/$1/cgroup.procs"
    done <"$parents"
}

# vacate_cgroup NAME: with v2, moves this shell out of the way of the kubelet, which needs controllers below the group.
vacate_cgroup() {
    is_cgroup_v2 || return 0
    enter_cgroup "$1/daemons"
    delegate "$(cat "$parents")/$1"
}

# Mounts /sys again, so that it shows the network and the groups of this process's namespaces.
remount_sys() {
    local parent controllers is_v2=
    ! is_cgroup_v2 || is_v2=yes
    umount --recursive /sys
    mount -t sysfs sysfs /sys
    if [ -n "$is_v2" ]; then
        mount -t cgroup2 cgroup2 /sys/fs/cgroup
        return
    fi
    mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
    while read -r parent; do
        controllers=$(cut -d / -f 5 <<<"$parent")
        mkdir "/sys/fs/cgroup/$controllers"
        mount -t cgroup -o "${controllers/#systemd/none,name=systemd}" cgroup "/sys/fs/cgroup/$controllers"
    done <"$parents"
}

remove_cgroups() {
    local parent
    [ -e "$parents" ] || return 0
    while read -r parent; do
        [ ! -d "$parent" ] || retry 20 find "$parent" -depth -type d -delete
    done <"$parents"
}
