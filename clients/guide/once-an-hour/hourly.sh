#!/usr/bin/env bash
set -euo pipefail
url=${SIDELOCK_URL:-http://127.0.0.1:5625}
claim=$url/v1/claims/$(openssl rand -hex 16) # a new claim id for each attempt

answer=$(curl -sS -X PUT "$claim" -H 'content-type: application/json' \
    -d '{"lock": "hourly/report", "durable": true, "ttl_ms": 3600000}')
case $answer in
    *'"state":"granted"'*) ;;
    *'"code":"lock-held"'*) echo skipped; exit ;;
    *) echo "failed: $answer" >&2; exit 1 ;;
esac
echo "report" >>report.txt || { curl -sS -X DELETE "$claim"; exit 1; } # another machine can try now
echo ran
