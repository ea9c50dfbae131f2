"""The real monotonic clock. The sidecar counts real time, also while an app's tests freeze or move theirs."""

import importlib.machinery
import importlib.util
from collections.abc import Callable


def _real_monotonic() -> Callable[[], float]:
    """From a second instance of the module `time`. freezegun replaces the first one's function in every module that has
    imported it, and may be active already."""
    importer = importlib.machinery.BuiltinImporter
    spec = importer.find_spec("time")
    assert spec, "the module time is built into every Python"
    module = importlib.util.module_from_spec(spec)
    importer.exec_module(module)
    clock: Callable[[], float] = module.monotonic
    return clock


monotonic = _real_monotonic()
