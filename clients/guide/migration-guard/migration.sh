#!/usr/bin/env bash
set -euo pipefail
url=${SIDELOCK_URL:-http://127.0.0.1:5625}

exec 3< <(exec curl -sSN "$url/v1/claims" -H 'accept: text/event-stream' -H 'content-type: application/json' \
    -d '{"lock": "migrations/shop", "wait_ms": 600000}')
stream=$!
trap 'kill "$stream" 2>/dev/null || true' EXIT
until [[ ${line:-} == *'"state":"granted"'* ]]; do
    IFS= read -r line <&3 || { echo "not granted: $line" >&2; exit 1; } # a refusal, or the end of the stream
done
id=$(sed 's/.*"claim_id":"\([^"]*\)".*/\1/' <<<"$line")
token=$(sed 's/.*"token":\([0-9]*\).*/\1/' <<<"$line")

version=$(curl -fsS "$STORE/schema?token=$token")
if [ "$version" -ge 3 ]; then
    echo 'already at 3'
else
    curl -fsS "$STORE" -d "schema $token 3" # the migration
    echo 'migrated to 3'
fi
curl -sS -X DELETE "$url/v1/claims/$id"
