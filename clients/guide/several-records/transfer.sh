#!/usr/bin/env bash
# Moves an amount from one account to another: transfer FROM TO AMOUNT
set -euo pipefail
url=${SIDELOCK_URL:-http://127.0.0.1:5625} from=$1 to=$2 amount=$3
claim=$url/v1/claims/$(openssl rand -hex 16) # a new claim id for each attempt

answer=$(curl -sS -X PUT "$claim" -H 'content-type: application/json' \
    -d "{\"locks\": [{\"name\": \"$from\"}, {\"name\": \"$to\"}], \"wait_ms\": 30000, \"durable\": true, \"ttl_ms\": 20000}")
case $answer in
    *'"state":"granted"'*) ;;
    *) echo "failed: $answer" >&2; exit 1 ;;
esac
trap 'curl -sS -X DELETE "$claim"' EXIT

mapfile -t token < <(grep -o '"token":[0-9]*' <<<"$answer" | cut -d : -f 2) # in the order of the request
rest=$(curl -fsS "$STORE/$from?token=${token[0]}")
sum=$(curl -fsS "$STORE/$to?token=${token[1]}")
curl -fsS "$STORE" --data-binary "$from ${token[0]} $((rest - amount))
$to ${token[1]} $((sum + amount))"
echo "moved $amount"
