# shellcheck shell=bash disable=SC2034
# The compiled tests, for `npm test` and scripts/process/clients.

# These use the sidecar in SIDELOCK_URL, and print a token when they reach their end.
tests_with_sidecar=(blocks.js work.js renewals.js commonjs.cjs closing.js app-tools.js)
# These start their own servers.
standalone_tests=(connections.js kit.js outcomes.js proxies.js waiters.js)
