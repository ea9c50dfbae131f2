#!/usr/bin/env bash
# Begins an order, and leaves the rest to a worker.
set -euo pipefail
url=${SIDELOCK_URL:-http://127.0.0.1:5625}

answer=$(curl -sS "$url/v1/claims" -H 'content-type: application/json' \
    -d '{"lock": "orders/42", "durable": true, "ttl_ms": 600000}')
case $answer in
    *'"state":"granted"'*) ;;
    *) echo "failed: $answer" >&2; exit 1 ;;
esac
sed 's/.*"claim_id":"\([^"]*\)".*/claim \1/' <<<"$answer" # instead of a message to the worker
