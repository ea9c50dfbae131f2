"""Bounds what schemathesis would do for hours: waits, and streams that have no end.

In: each generated case. Out: the same case, with a wait of at most 50 ms, and with the greatest `max_age_ms`, because an answer that is
too old is an error by intention. Never: a case made valid.
"""

import schemathesis

WAIT_MS_MAX = 50
AGE_MS_MAX = 86_400_000


def bound(holder):
    if isinstance(holder, dict):
        wait = holder.get("wait_ms")
        text = isinstance(wait, str) and wait.isdigit()
        number = isinstance(wait, (int, float)) and not isinstance(wait, bool)
        if (text or number) and WAIT_MS_MAX < float(wait) <= 3_600_000:
            holder["wait_ms"] = str(WAIT_MS_MAX) if text else WAIT_MS_MAX
        if holder.get("wait_forever") is True:
            holder["wait_forever"] = False
        if "wait_revision" in holder and "wait_ms" not in holder:
            holder["wait_ms"] = WAIT_MS_MAX


def replace_nulls(value):
    """The server takes null for an absent field. The schema leaves that out for the sake of generated clients, so a case with
    a null is meant to be invalid, and gets a value that no field accepts."""
    if isinstance(value, (dict, list)):
        for key, item in list(value.items() if isinstance(value, dict) else enumerate(value)):
            if item is None:
                value[key] = -0.5
            replace_nulls(item)


def accept_any_age(query):
    age = str(query.get("max_age_ms", "")) if query else ""
    if age.isdigit() and int(age) < AGE_MS_MAX:
        query["max_age_ms"] = str(AGE_MS_MAX)


@schemathesis.hook
def before_call(context, case, **kwargs):
    replace_nulls(case.body)
    bound(case.query)
    accept_any_age(case.query)
    if isinstance(case.body, dict) and "wait_revision" not in case.body:
        bound(case.body)
    # Asked to stream, a claim's answer would last as long as the connection.
    if case.headers and "event-stream" in str(case.headers.get("Accept", "")):
        case.headers["Accept"] = "application/json"
