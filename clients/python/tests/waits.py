"""Waits for events, with a limit that only a failing test reaches."""

import concurrent.futures
import threading
import time

LONG = 30  # seconds


def queued(client, name, count=1):
    until = time.monotonic() + LONG
    while client.read(name).queue_length != count:
        assert time.monotonic() < until, f"the queue of {name} never has {count} claims"
        time.sleep(0.005)


def in_thread(function, *arguments):
    """The future of a call. Unlike that of an executor, its thread cannot keep a failed test from ending."""
    result = concurrent.futures.Future()

    def call():
        try:
            result.set_result(function(*arguments))
        except BaseException as error:
            result.set_exception(error)

    threading.Thread(target=call, daemon=True).start()
    return result


def eventually(condition):
    until = time.monotonic() + LONG
    while not condition():
        assert time.monotonic() < until, "the condition never holds"
        time.sleep(0.005)
