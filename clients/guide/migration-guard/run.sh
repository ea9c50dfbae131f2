#!/usr/bin/env bash
# Brings shop.db to schema 3. Takes the lock by starting itself again under `sidelock run`.
set -euo pipefail
[ -n "${SIDELOCK_CLAIM:-}" ] || exec sidelock run -w 600 migrations/shop -- "$0" "$@"

sql() { sqlite3 -bail -cmd '.timeout 5000' shop.db "$1"; }

if [ "$(sql 'select version from schema')" -ge 3 ]; then
    echo 'already at 3'
    exit
fi
# The database needs the following trigger. It refuses the update below if a replica with a greater token has migrated the database:
#   create trigger schema_fence before update on schema when new.token < old.token
#   begin select raise(abort, 'a newer holder was here'); end;
sql "begin immediate;
     update schema set version = 3, token = $SIDELOCK_FENCING_TOKEN;
     alter table orders add column note text;
     commit;"
echo 'migrated to 3'
