"""The tests that need a process of their own. scripts/process/clients runs them against its cluster instead."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.parametrize("program", ["forks.py", "losses.py"])
def test_program_passes(program, url):
    subprocess.run([sys.executable, "-B", Path(__file__).with_name(program)], env=os.environ | {"SIDELOCK_URL": url}, check=True, timeout=240)
