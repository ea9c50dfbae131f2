"""The commands, flags and variables of a binary. The keys of a configuration file are the names of the flags."""

import re
import subprocess


def names(binary):
    # Unlike the help, the completion script also has hidden commands and flags.
    script = subprocess.check_output([binary, "completion", "elvish"], text=True, timeout=180)
    for path, candidates in re.findall(r"(?ms)^ +&'([\w;-]+)'= \{\n(.*?)^ +\}", script):
        words = path.split(";")
        if "help" in words:
            continue
        command = " ".join(words)
        for name in re.findall(r"(?m)^ +cand (\S+)", candidates):
            yield f"{'flag' if name.startswith('-') else 'command'} {command}", name
        if command == "sidelock":
            continue  # its help lists only the commands, and each of them has the global variables
        text = subprocess.check_output([binary, *words[1:], "--help"], text=True, timeout=180)
        for variable in re.findall(r"\[env:\s+(\w+)", text):
            yield f"variable {command}", variable
