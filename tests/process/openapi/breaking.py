#!/usr/bin/env python3
"""Checks that the documents in openapi/ have no breaking change since any release.

    tests/process/openapi/breaking.py PATH_OF_OASDIFF

tests/compat/releases has the documents of each release. openapi/oasdiff.txt makes oasdiff stricter: clients also read
fields that may be absent, and generated clients have the names of operations and schemas. This program also tests the
check itself: it changes the released document in breaking ways, which must be found, and in compatible ways.
"""

import copy
import glob
import json
import os
import subprocess
import sys
import tempfile

ROOT = os.path.abspath(os.path.join(os.path.dirname(__file__), "..", "..", ".."))
RELEASES, LEVELS = f"{ROOT}/tests/compat/releases", f"{ROOT}/openapi/oasdiff.txt"
FIRST = f"{RELEASES}/30decd0/sidelock.json"


# Where 30decd0 and da611dc contradict each other, da611dc wins (CHANGELOG.md).
RENAMED_SCHEMAS = {
    "Broken": "BreakResult", "CoreLink": "NodeConnection", "HolderWhy": "HolderExplanation", "Party": "ClaimSummary",
    "Verified": "TokenStatus", "WaiterWhy": "WaiterExplanation", "Waits": "WaitGraph", "WantRequest": "LockRequest",
    "Why": "LockExplanation", "Worth": "Freshness",
}
RENAMED_VALUES = {'"pod", "cell"': '"pod", "cluster"'}


def with_accepted_changes(released):
    """The released document with these changes, so that only others are found."""
    text = json.dumps(released)
    for old, new in RENAMED_SCHEMAS.items():
        text = text.replace(f'/schemas/{old}"', f'/schemas/{new}"').replace(f'"{old}": {{', f'"{new}": {{')
    for old, new in RENAMED_VALUES.items():
        text = text.replace(old, new)
    return json.loads(text)


def fields(of, schema):
    return of["components"]["schemas"][schema]["properties"]


def without_a_field(of):
    del fields(of, "Claim")["token"]


def with_another_type_of_a_field(of):
    fields(of, "Claim")["token"] = {"type": "string"}


def without_an_operation(of):
    del of["paths"]["/v1/claims/{claim_id}"]["delete"]


def with_a_new_required_field_of_a_request(of):
    fields(of, "ClaimRequest")["reason"] = {"type": "string"}
    of["components"]["schemas"]["ClaimRequest"].setdefault("required", []).append("reason")


def without_a_field_of_a_request(of):
    del fields(of, "ClaimRequest")["wait_ms"]


def with_a_lower_bound(of):
    fields(of, "ClaimRequest")["ttl_ms"]["maximum"] = 60_000


def without_a_value_of_a_parameter(of):
    of["components"]["schemas"]["LockMode"]["enum"].remove("semaphore")


def with_a_field_that_may_be_absent(of):
    of["components"]["schemas"]["Claim"]["required"].remove("state")


def without_a_successful_response(of):
    responses = of["paths"]["/v1/claims/{claim_id}"]["put"]["responses"]
    del responses["201"]


def with_another_name_of_an_operation(of):
    of["paths"]["/v1/mode"]["get"]["operationId"] = "readMode"


def without_a_header(of):
    del of["paths"]["/v1/mode"]["get"]["responses"]["200"]["headers"]["Sidelock-Mode"]


BROKEN = [
    without_a_field, with_another_type_of_a_field, without_an_operation, with_a_new_required_field_of_a_request,
    without_a_field_of_a_request, with_a_lower_bound, without_a_value_of_a_parameter, with_a_field_that_may_be_absent,
    without_a_successful_response, with_another_name_of_an_operation, without_a_header,
]


def with_another_field(of):
    fields(of, "Claim")["comment"] = {"type": "string"}


def with_another_optional_field_of_a_request(of):
    fields(of, "ClaimRequest")["comment"] = {"type": "string"}


def with_another_operation(of):
    of["paths"]["/v1/other"] = {"get": {**copy.deepcopy(of["paths"]["/v1/mode"]["get"]), "operationId": "getOther"}}


def with_another_description(of):
    of["info"]["description"] = "Something else."


FINE = [with_another_field, with_another_optional_field_of_a_request, with_another_operation, with_another_description]


def breaking(oasdiff, old, new):
    """Returns the breaking changes as lines of text. A field may move between the parts of an `allOf`, because clients see their sum."""
    done = subprocess.run(
        [oasdiff, "breaking", "--flatten-allof", "--fail-on", "WARN", "--severity-levels", LEVELS, "--format", "singleline", old, new],
        capture_output=True, text=True, timeout=180,
    )
    if done.returncode not in (0, 1) or (done.returncode == 1 and not done.stdout.strip()):
        raise SystemExit(f"oasdiff exited with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout.strip() if done.returncode else ""


def main():
    oasdiff = sys.argv[1]
    with open(FIRST) as file:
        released = with_accepted_changes(json.load(file))
    with tempfile.TemporaryDirectory(prefix="sidelock-breaking-") as directory:
        old = f"{directory}/released.json"
        with open(old, "w") as file:
            json.dump(released, file)
        results = []
        for path in sorted(glob.glob(f"{RELEASES}/*/*.json")):
            found = breaking(oasdiff, old if path == FIRST else path, f"{ROOT}/openapi/{os.path.basename(path)}")
            results.append((f"breaking changes since {os.path.relpath(path, RELEASES)}", found))
        for change in (*BROKEN, *FINE):
            changed = copy.deepcopy(released)
            change(changed)
            with open(f"{directory}/changed.json", "w") as file:
                json.dump(changed, file)
            found = breaking(oasdiff, old, file.name)
            if change in BROKEN:
                results.append((change.__name__, "" if found else "is not detected"))
            else:
                results.append((change.__name__, found))
    failed = [(name, wrong) for name, wrong in results if wrong]
    for name, wrong in failed:
        print(f"{name}: {wrong}")
    print(f"{len(results) - len(failed)} passed, {len(failed)} failed, 0 ignored")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
