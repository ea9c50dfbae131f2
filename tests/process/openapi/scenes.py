"""The scenes: requests from the document's examples, the requests before them, and the expected status."""

import dataclasses
import json


@dataclasses.dataclass
class Step:
    """A request from the document's examples."""

    operation: str
    example: str | None = None
    given: dict = dataclasses.field(default_factory=dict)  # parameters with other values than in the document
    optional: bool = False  # whether to send parameters that are not required
    headers: dict = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Scene:
    step: Step
    before: list
    status: int | None = None  # any success if None

    def __str__(self):
        step = self.step
        return f"{step.operation} {step.example or ''}{' with all parameters' if step.optional else ''}".strip()


OWN = Step("putClaim", "try")
OTHERS = Step("putClaim", "try", {"claim_id": "c-51bb"})
WAITING = Step("putClaim", "queue")
RELEASED = Step("releaseClaim")
CLIENT = Step("streamClientEvents")
BROKEN = Step("breakLock", "force")

# Requests that must come first, so that an operation succeeds.
BEFORE = {
    "putClaim": [CLIENT], "renewClient": [CLIENT, OWN],
    "getClaim": [OWN], "renewClaim": [OWN], "releaseClaim": [OWN], "listClaims": [OWN], "streamClaimEvents": [OWN],
    "listLocks": [OWN], "getLock": [OWN], "streamLockEvents": [OWN], "getLockHistory": [OWN], "listHistory": [OWN], "explainLock": [OTHERS, WAITING],
    "verifyToken": [OWN], "breakLock": [OWN], "getWaits": [OTHERS, WAITING], "listSessions": [OWN], "getContention": [OTHERS, WAITING],
    "listHeldLocks": [OTHERS, WAITING],
}

# Scenes with another result.
OTHERWISE = [
    Scene(OWN, [OWN], 200),
    Scene(WAITING, [OTHERS], 202),
    Scene(OWN, [OTHERS], 409),
    Scene(OWN, [OWN, RELEASED], 410),
    Scene(Step("createClaim", "queue"), [OTHERS], 202),
    Scene(Step("createClaim", "try"), [OTHERS], 409),
    Scene(Step("createClaim", "wait", headers={"Accept": "text/event-stream"}), [], 200),
    Scene(Step("putClaim", "try", optional=True), [], 404),
    Scene(CLIENT, [CLIENT], 409),
    Scene(Step("renewClient", "keep"), [], 404),
    Scene(Step("getLock"), [Step("putClaim", "library")], 200),
    Scene(Step("getClaim"), [], 404),
    Scene(Step("renewClaim", "lease"), [], 404),
    Scene(Step("renewClaim", "lease"), [OWN, RELEASED], 410),
    Scene(Step("getIndex", headers={"Accept": "text/html"}), [], 307),
    Scene(RELEASED, [], 404),
    Scene(RELEASED, [OWN, RELEASED], 204),
    Scene(RELEASED, [OWN, BROKEN], 410),
    Scene(Step("streamClaimEvents"), [], 404),
    Scene(Step("streamClaimEvents", given={"Last-Event-ID": 3}), [OWN, RELEASED], 204),
    Scene(Step("streamClaimEvents", given={"bind": True}), [OWN, RELEASED], 410),
    Scene(Step("breakLock", "ask"), [], 200),
    Scene(Step("getPolicy"), [], 404),
    Scene(Step("giveConsent", "approve"), [], 404),
    Scene(Step("getReadiness"), [OWN, Step("drain")], 503),
    Scene(OWN, [OTHERS, Step("drain")], 503),
]

# Responses that one healthy sidecar does not return, and the tests that check them.
NOT_HERE = {
    ("releaseClaim", "202"): "the cluster must be unreachable, or the lock not delegated: tests/process/pods, tests/process/contract",
    ("createClaim", "410"): "the claim must end between two steps of one request: tests/component/it",
    ("getPolicy", "200"): "an operator must have set a policy: tests/process/tls",
    ("giveConsent", "204"): "the policy must demand consent: tests/process/tls",
    ("giveConsent", "403"): "the policy must demand consent: tests/process/tls",
    ("giveConsent", "409"): "the policy must demand consent: tests/process/tls",
}


def automatic(document):
    """Yields every example body, and every operation with and without its optional parameters."""
    for operation in document.operations.values():
        if any(name == operation.id and status.startswith("2") for name, status in NOT_HERE if status != "202"):
            continue
        before = BEFORE.get(operation.id, [])
        for example in operation.bodies:
            yield Scene(Step(operation.id, example), before)
        if not operation.bodies or not operation.body_required:
            yield Scene(Step(operation.id), before)
        if any(not parameter["required"] for parameter in operation.parameters):
            yield Scene(Step(operation.id, next(iter(operation.bodies), None), optional=True), before)


@dataclasses.dataclass
class Refused:
    """A request that is an error in every state."""

    code: str
    status: int
    operation: str
    method: str
    path: str
    headers: dict = dataclasses.field(default_factory=dict)
    body: str | None = None


_JSON = {"Content-Type": "application/json"}
REFUSED = [
    Refused("invalid-request", 400, "createClaim", "POST", "/v1/claims", _JSON, '{"lock": "a", "surprise": 1}'),
    Refused("invalid-request", 400, "putClaim", "PUT", "/v1/claims/a%20b", _JSON, '{"lock": "a"}'),
    Refused("invalid-request", 400, "listLocks", "GET", "/v1/locks?limit=0"),
    Refused("forbidden", 403, "getMode", "GET", "/v1/mode", {"Host": "sidelock.example"}),
    Refused("not-acceptable", 406, "getMode", "GET", "/v1/mode", {"Accept": "image/png"}),
    Refused("too-large", 413, "createClaim", "POST", "/v1/claims", _JSON, json.dumps({"lock": "a", "value": "x" * 70_000})),
    Refused("unsupported-media-type", 415, "createClaim", "POST", "/v1/claims", {"Content-Type": "text/plain"}, '{"lock": "a"}'),
    Refused("headers-too-large", 431, "getMode", "GET", "/v1/mode", {"X-Long": "x" * 20_000}),
]
