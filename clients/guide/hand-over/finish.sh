#!/usr/bin/env bash
# Finishes an order that another service began: worker CLAIM_ID
set -euo pipefail
claim=${SIDELOCK_URL:-http://127.0.0.1:5625}/v1/claims/$1

answer=$(curl -sS -X POST "$claim/renew" -H 'content-type: application/json' -d '{"ttl_ms": 60000}')
case $answer in
    *'"state":"granted"'*) ;;
    *'"code":"claim-lost"'*) echo 'too late'; exit ;;
    *) echo "failed: $answer" >&2; exit 1 ;;
esac
token=$(sed 's/.*"token":\([0-9]*\).*/\1/' <<<"$answer")
echo "finished with token $token" # at most a minute: the lease above
curl -fsS -X DELETE "$claim"
