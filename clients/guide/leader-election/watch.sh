#!/usr/bin/env bash
# Prints who leads.
set -euo pipefail
url=${SIDELOCK_URL:-http://127.0.0.1:5625} shown=-

curl -sSN "$url/v1/locks/leader%2Fscheduler/events" | while IFS= read -r line; do
    case $line in
        'data: '*'"holders":'*) ;;
        *) continue ;;
    esac
    leader=$(sed -n 's/.*"holders":\[{[^]]*"value":"\([^"]*\)".*/\1/p' <<<"$line")
    [ "$leader" = "$shown" ] || echo "leader: ${leader:-nobody}"
    shown=$leader
done
