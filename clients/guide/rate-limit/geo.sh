#!/usr/bin/env bash
set -euo pipefail
url=${SIDELOCK_URL:-http://127.0.0.1:5625}
claim=$url/v1/claims/$(openssl rand -hex 16) # a new claim id for each attempt

answer=$(curl -sS -X PUT "$claim" -H 'content-type: application/json' \
    -d '{"lock": "calls/geo", "limit": 3, "wait_ms": 60000, "durable": true, "ttl_ms": 20000, "min_hold_ms": 1000}')
case $answer in
    *'"state":"granted"'*) ;;
    *) echo "no permit: $answer" >&2; exit 1 ;;
esac
trap 'curl -sS -X DELETE "$claim"' EXIT

curl -sS --max-time 15 -o /dev/null -w '%{http_code}\n' "$GEO_URL" # shorter than the lease above
