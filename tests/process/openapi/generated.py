"""Claims, renews and releases a lock with the Python client that openapi-generator makes.

    PYTHONPATH=FOLDER_OF_THE_CLIENT tests/process/openapi/generated.py PATH_OF_SIDELOCK

The package is `sidelock_generated`. All its modules are imported, so that none has a syntax error.
"""

import importlib
import os
import pkgutil
import sys
import tempfile

sys.path.append(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))

import sidelock_generated as generated
from server import Server

for module in pkgutil.walk_packages(generated.__path__, f"{generated.__name__}."):
    importlib.import_module(module.name)

with tempfile.TemporaryDirectory() as directory, Server(os.path.abspath(sys.argv[1]), directory) as server:
    at = generated.Configuration(host=server.url)
    with generated.ApiClient(at) as client:
        claims, locks = generated.ClaimsApi(client), generated.LocksApi(client)
        claim = claims.put_claim("c-7f3a", generated.ClaimRequest(lock="orders/42", ttl_ms=30_000))
        assert (claim.state, claim.locks[0].name) == ("granted", "orders/42"), claim
        assert claims.renew_claim("c-7f3a").revision > claim.revision
        lock = locks.get_lock("orders/42")
        assert lock.holders[0].token == claim.token, lock
        try:
            claims.put_claim("c-51bb", generated.ClaimRequest(lock="orders/42"))
            raise AssertionError("two claims hold the lock")
        except generated.ApiException as refused:
            assert refused.status == 409 and '"lock-held"' in refused.body, refused
        claims.release_claim("c-7f3a")
        assert locks.get_lock("orders/42").state == "free"
