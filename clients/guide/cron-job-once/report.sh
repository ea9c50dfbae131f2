#!/usr/bin/env bash
set -euo pipefail
url=${SIDELOCK_URL:-http://127.0.0.1:5625}
id=$(openssl rand -hex 16) # a new claim id for each attempt

answer=$(curl -sS -X PUT "$url/v1/claims/$id" -H 'content-type: application/json' \
    -d '{"lock": "cron/report", "durable": true, "ttl_ms": 300000, "min_hold_ms": 30000}')
case $answer in
    *'"state":"granted"'*) ;;
    *'"code":"lock-held"'*) echo skipped; exit ;;
    *) echo "failed: $answer" >&2; exit 1 ;;
esac
trap 'curl -sS -X DELETE "$url/v1/claims/$id"' EXIT

token=$(sed 's/.*"token":\([0-9]*\).*/\1/' <<<"$answer")
echo "report, token $token" >>report.txt # at most five minutes: the lease above
echo ran
