#!/bin/sh
# Keeps the members of the Sidelock cluster in line with the StatefulSet, and the keys that verify tokens up to date.
#
#   keeper.sh reconcile      runs for ever: adds new nodes, removes old ones, deletes their volumes
#   keeper.sh shrink N       runs once: removes all nodes above N, before the StatefulSet shrinks to N
#   keeper.sh guard          runs once, before the pods' template changes: pauses the rollout if a node is down
#   keeper.sh tokens         runs once: fetches the issuer and the keys of service account tokens
#   keeper.sh policies FILE  runs once: makes the policies of the Sidelock cluster equal to those in the file
#   keeper.sh fleet NAME HOST:PORT  runs once: adds the Sidelock cluster to the fleet of the one at this address
#
# Only the leader changes the membership, and only for callers on its own machine or with the nodes' certificate. So the
# keeper runs every command inside the leader's pod. The cluster refuses changes that would cost it the quorum. The keeper
# repeats a change until it succeeds, which does no harm.
#
# Needs kubectl, timeout, awk, and these variables:
#   NAMESPACE, STATEFULSET, SELECTOR     where the nodes are; SELECTOR selects their pods
#   PERIOD                               seconds between two checks
#   DELETE_REMOVED                       `true` deletes the volumes of removed nodes
#   GUARD_ROLLOUTS                       `true` pauses rollouts while a node is down
#   TOKENS, TOKENS_LABELS, TOKENS_EVERY  config map for the keys, its labels, and seconds between two fetches (0: never)
set -u

node_id_max=9 # as in the chart
PERIOD=${PERIOD:-5} DELETE_REMOVED=${DELETE_REMOVED:-false} TOKENS_EVERY=${TOKENS_EVERY:-0}

log() { printf '%s\n' "$*" >&2; }

# `timeout` and not kubectl's --request-timeout: with that flag, kubectl ignores the cluster that it runs in and calls
# localhost (kubernetes/kubectl#1824).
kube() { timeout 120 kubectl --namespace "$NAMESPACE" "$@"; }

# cluster NODE ARGUMENT...: runs `sidelock cluster ARGUMENT...` inside the pod of this node.
cluster() {
    at=$1
    shift
    kube exec "$STATEFULSET-$((at - 1))" --container core -- /sidelock cluster "$@" </dev/null
}

# Prints the wanted number of nodes, or nothing if there is no StatefulSet.
wanted() { kube get statefulset "$STATEFULSET" --ignore-not-found --output 'jsonpath={.spec.replicas}'; }

# Prints the ids of the nodes whose pods run.
running() {
    kube get pods --selector "$SELECTOR" --field-selector status.phase=Running --output name |
        sed -n "s|^pod/$STATEFULSET-\([0-9]\{1,2\}\)\$|\1|p" | while read -r ordinal; do echo $((ordinal + 1)); done
}

# Sets $leader to the leader's id and $state to its view of the cluster. Fails if no node leads.
find_leader() {
    for candidate in $(running); do
        state=$(cluster "$candidate" status 2>/dev/null) || continue
        leader=$(printf '%s\n' "$state" | sed -n 's/^node \([0-9]\{1,5\}\) leads .*/\1/p')
        [ -n "$leader" ] || continue
        # The candidate's information may be old, so the leader has to confirm it.
        state=$(cluster "$leader" status 2>/dev/null) || continue
        case $state in "node $leader leads "*) return 0 ;; esac
    done
    return 1
}

# with_role ROLE...: prints the ids of the nodes in $state that have one of these roles.
with_role() {
    printf '%s\n' "$state" | awk -v roles=" $* " 'NF > 1 && index(roles, " " $2 " ") { print $1 }'
}

# has_role NODE ROLE
has_role() { with_role "$2" | grep -qx "$1"; }

# change COMMAND NODE: changes the membership at the leader, and logs the result.
change() {
    if output=$(cluster "$leader" "$@" 2>&1); then
        log "done: $*"
    else
        log "failed: $*: $output"
        return 1
    fi
}

# surplus N: prints the highest member above N, if there is one.
surplus() { with_role voter learner | sort -n | awk -v most="$1" '$1 > most { last = $1 } END { if (last) print last }'; }

# change_one N: makes one change towards N members. Fails if none was necessary or possible.
change_one() {
    node=1
    while [ "$node" -le "$1" ]; do
        if has_role "$node" learner && ! has_role "$node" voter; then
            change promote "$node"
            return
        elif ! has_role "$node" voter && has_role "$node" applicant; then
            change add "$node"
            return
        elif has_role "$node" voter && has_role "$node" applicant && [ "${reported:-}" != "$node" ]; then
            log "node $node has a new disk. If the old one is lost, run \`sidelock cluster replace $node\` in $STATEFULSET-$((leader - 1))"
            reported=$node
        fi
        node=$((node + 1))
    done
    last=$(surplus "$1")
    [ -n "$last" ] || return 1
    change remove "$last"
}

# agreed_gone NODE: succeeds if every member answers and none of them lists this node as a member.
agreed_gone() {
    members=$(with_role voter learner)
    [ -n "$members" ] || return 1
    for member in $members; do
        view=$(cluster "$member" status 2>/dev/null) || return 1
        printf '%s\n' "$view" | awk -v node="$1" '$1 == node && ($2 == "voter" || $2 == "learner") { found = 1 } END { exit found }' || return 1
    done
}

# delete_volumes N: deletes the volumes of nodes above N that were removed and whose pods are gone. The cluster never
# accepts these disks again.
delete_volumes() {
    node=$(($1 + 1))
    while [ "$node" -le "$node_id_max" ]; do
        claim=data-$STATEFULSET-$((node - 1))
        if [ -n "$(kube get persistentvolumeclaim "$claim" --ignore-not-found --output name)" ] &&
            pod=$(kube get pod "$STATEFULSET-$((node - 1))" --ignore-not-found --output name) && [ -z "$pod" ] &&
            agreed_gone "$node"; then
            kube delete persistentvolumeclaim "$claim" --wait=false >/dev/null && log "deleted $claim: node $node has left the cluster"
        fi
        node=$((node + 1))
    done
}

# Sets $replicas, $old_revision, $new_revision, $strategy, $partition and $paused from the StatefulSet, and from its pods:
#   $down           the number of nodes that are missing, stopping or not ready
#   $out_of_turn    the number of those above which a pod is outdated or down, so that no rollout can have stopped them
#   $broken         a pod that is outdated and not ready, if there is one
read_rollout() {
    fields='{.spec.replicas},{.status.currentRevision},{.status.updateRevision},{.spec.updateStrategy.type}'
    fields=$(kube get statefulset "$STATEFULSET" --ignore-not-found --output "jsonpath=$fields,{.spec.updateStrategy.rollingUpdate.partition},{.metadata.annotations.sidelock\.dev/paused}") || return 1
    IFS=, read -r replicas old_revision new_revision strategy partition paused <<END
$fields
END
    fields='{.metadata.name},{.metadata.labels.controller-revision-hash},{.status.conditions[?(@.type=="Ready")].status},{.metadata.deletionTimestamp}'
    fields=$(kube get pods --selector "$SELECTOR" --output "jsonpath={range .items[*]}$fields{'\n'}{end}") || return 1
    fields=$(printf '%s\n' "$fields" | awk -F, -v set="$STATEFULSET" -v replicas="$replicas" -v new="$new_revision" '
        $4 == "" { outdated[$1] = ($2 != new); ready[$1] = ($3 == "True") }
        END {
            for (ordinal = replicas - 1; ordinal >= 0; ordinal--) {
                pod = set "-" ordinal
                if (!ready[pod]) { down++; out_of_turn += unfinished; if (outdated[pod]) broken = pod }
                if (!ready[pod] || outdated[pod]) unfinished = 1
            }
            print down + 0, out_of_turn + 0, broken
        }')
    read -r down out_of_turn broken <<END
$fields
END
}

# set_strategy TYPE MARK OPTIONS: the mark tells the keeper's pause from an operator's own OnDelete.
set_strategy() {
    patch=$(printf '{"metadata":{"annotations":{"sidelock.dev/paused":%s}},"spec":{"updateStrategy":{"type":"%s","rollingUpdate":%s}}}' "$2" "$1" "$3")
    kube patch statefulset "$STATEFULSET" --field-manager sidelock-keeper --type merge --patch "$patch" >/dev/null
}

# Without a leader no node is ready, so readiness shows which ones are broken only while there is a majority.
has_majority() { [ $((2 * down)) -lt "$replicas" ]; }

# is_rollout_unsafe [now]: succeeds if the next step of a rollout could stop a second node.
is_rollout_unsafe() {
    if [ "$1" = now ] && has_majority; then
        return 0
    elif [ "$old_revision" != "$new_revision" ]; then
        down_since=
        [ "$out_of_turn" -gt 0 ]
    elif has_majority; then
        # Somebody may start one without Helm. A short restart is no reason to pause.
        [ $(($(date +%s) - down_since)) -ge 30 ]
    else
        # A new cluster is starting, or there is no quorum to lose.
        down_since=
        return 1
    fi
}

# guard [now]: with podManagementPolicy Parallel, Kubernetes restarts the next pod even if one with a lower number is down.
# The strategy OnDelete prevents that. It is not permanent, because `helm --wait` and `kubectl rollout status` do not follow it.
guard() {
    read_rollout || return 1
    # An operator who has set a partition steers the rollout.
    [ -n "$new_revision" ] && [ "${partition:-0}" = 0 ] || return 0
    if [ "$down" = 0 ]; then
        down_since=
        [ -n "$paused" ] || return 0
        set_strategy RollingUpdate null '{"partition":0}' && log "rollouts continue: all nodes are ready"
    elif [ "$strategy" = RollingUpdate ]; then
        down_since=${down_since:-$(date +%s)}
        is_rollout_unsafe "${1:-}" || return 0
        set_strategy OnDelete '"true"' null && log "rollouts paused: $down of $replicas nodes are not ready"
    elif [ -n "$paused" ] && [ -n "$broken" ] && has_majority; then
        # The new template may be what repairs it.
        kube delete pod "$broken" --ignore-not-found --wait=false >/dev/null && log "updating $broken first: it is not ready"
    fi
}

tokens() {
    fetch_tokens && return
    log "cannot fetch the token keys. If only their issuer serves them, set tokens.source=discovery and tokens.issuer"
    return 1
}

fetch_tokens() {
    issuer=$(kube get --raw /.well-known/openid-configuration | sed -n 's/.*"issuer": *"\([^"]*\)".*/\1/p') && [ -n "$issuer" ] || return 1
    keys=$(kube get --raw /openid/v1/jwks) && [ -n "$keys" ] || return 1
    kube create configmap "$TOKENS" --from-literal="issuer=$issuer" --from-literal="jwks.json=$keys" --dry-run=client --output yaml |
        kube label --local --filename - "$TOKENS_LABELS" --output yaml |
        kube apply --server-side --force-conflicts --field-manager sidelock-keeper --filename - >/dev/null || return 1
    log "fetched the token keys of $issuer"
}

reconcile() {
    next_tokens=0
    while :; do
        now=$(date +%s)
        if [ "$TOKENS_EVERY" -gt 0 ] && [ "$now" -ge "$next_tokens" ]; then
            if tokens; then next_tokens=$((now + TOKENS_EVERY)); fi
        fi
        if [ "${GUARD_ROLLOUTS:-}" = true ]; then guard; fi
        # A StatefulSet that is scaled to 0 only pauses the cluster. All nodes stay members.
        if want=$(wanted) && [ -n "$want" ] && [ "$want" -gt 0 ] && find_leader; then
            tries=$node_id_max
            while [ "$tries" -gt 0 ] && change_one "$want" && find_leader; do tries=$((tries - 1)); done
            if [ "$DELETE_REMOVED" = true ] && want=$(wanted) && [ "${want:-0}" -gt 0 ] && find_leader; then delete_volumes "$want"; fi
        fi
        sleep "$PERIOD" &
        wait $!
    done
}

# If the nodes cannot be removed, this never succeeds. Then Helm stops the upgrade, and all nodes keep running.
shrink() {
    have=$(wanted) || return 1
    if [ -z "$have" ] || [ "$have" -le "$1" ]; then
        log "nothing to remove: there are ${have:-no} nodes, and $1 are wanted"
        return 0
    fi
    while :; do
        if find_leader; then
            last=$(surplus "$1") || return 1
            [ -n "$last" ] || return 0
            # A leader does not remove itself: it refuses and hands over the leadership. The next leader removes it.
            change remove "$last" && continue
        else
            log "no node leads the cluster"
        fi
        sleep "$PERIOD"
    done
}

# A new cluster needs some time until a node leads it.
policies() {
    until find_leader; do
        log "no node leads the cluster"
        sleep "$PERIOD"
    done
    kube exec --stdin "$STATEFULSET-$((leader - 1))" --container core -- /sidelock policies apply - <"$1"
}

# The other Sidelock cluster may still be starting.
fleet() {
    until find_leader && kube exec "$STATEFULSET-$((leader - 1))" --container core -- \
        /sidelock fleet add "$1=localhost:5627" --core-url "https://$2" </dev/null; do
        log "cannot join the fleet of $2 yet"
        sleep "$PERIOD"
    done
}

trap 'exit 0' TERM
case ${1:-} in
    reconcile) reconcile ;;
    shrink) shrink "$2" ;;
    guard) guard now ;;
    tokens) tokens ;;
    policies) policies "$2" ;;
    fleet) fleet "$2" "$3" ;;
    *) log "usage: keeper.sh reconcile | shrink N | guard | tokens | policies FILE | fleet NAME HOST:PORT"; exit 64 ;;
esac
