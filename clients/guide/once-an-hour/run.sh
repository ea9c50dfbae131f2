#!/usr/bin/env bash
set -euo pipefail
id=$(sidelock acquire -n -E 0 --ttl 1h hourly/report) # prints nothing if the lock is held
[ -n "$id" ] || { echo skipped; exit; }
echo "report" >>report.txt || { sidelock release "$id"; exit 1; } # another machine can try now
echo ran
