"""Runs in the machine: `terminal.py PASSWORD SCRIPT` gives a script a terminal, and answers sudo's prompts.

It prints the script's output, without the prompts and without the line with which `ssh -t` ends.
"""

import os
import pty
import re
import sys
from contextlib import suppress

PROMPT = re.compile(rb"\[sudo\] password for \w+: |Password for sudo of \S+: ")


def main(password, script):
    pid, terminal = pty.fork()
    if pid == 0:
        # The pages show the output as a pipe gets it.
        os.execvp("bash", ["bash", "-o", "pipefail", "-c", 'bash -ec "$0" 2>&1 | cat', script])
    shown = b""
    with suppress(OSError):  # Linux reports the end of a terminal as EIO.
        while chunk := os.read(terminal, 65536):
            shown, prompts = PROMPT.subn(b"", shown + chunk)
            if prompts:
                os.write(terminal, f"{password}\n".encode())
    sys.stdout.buffer.write(re.sub(rb"\r|Connection to \S+ closed\.", b"", shown))
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
