#!/usr/bin/env bash
# Does the work of a scheduler while it leads: leader ADDRESS
set -euo pipefail
url=${SIDELOCK_URL:-http://127.0.0.1:5625} address=$1

work() { # one step per second; send the token with every write
    while sleep 1; do :; done
}

while true; do
    exec 3< <(exec curl -sSN "$url/v1/claims" -H 'accept: text/event-stream' -H 'content-type: application/json' \
        -H 'prefer: candidate' -d "{\"lock\": \"leader/scheduler\", \"wait_ms\": 3600000, \"value\": \"$address\"}")
    stream=$! worker='' event=''
    while IFS= read -r -t 4 line <&3; do # also ends after 4 s of silence, and with the stream
        case $line in
            'event: '*) event=${line#event: } ;;
            'data: '*)
                case $event in
                    queued | renewed | safe | recall-requested | mode) ;;
                    granted)
                        token=$(sed 's/.*"token":\([0-9]*\).*/\1/' <<<"$line")
                        echo "leading with token $token"
                        work "$token" &
                        worker=$!
                        ;;
                    *) break ;; # jeopardy, lost, revoked: the lock may be lost
                esac
                ;;
        esac
    done
    if [ -n "$worker" ]; then
        kill "$worker"
        echo "stopped: $line"
    fi
    kill "$stream" 2>/dev/null || true
    exec 3<&-
    sleep 1
done
