# SPDX-License-Identifier: GPL-2.0-or-later
"""Run the real pcs for a script of many commands, and import its modules only once.

pcs needs a second of CPU time for its imports, and a tenth of a second for a command. This program
runs on a test machine, in two roles:

    quick_pcs.py serve COMMAND...    import pcs, run the command, and fork a process for each of
                                     its pcs calls; exit with the command's exit code
    quick_pcs.py ask ARGUMENT...     replaces pcs for the command: pass the arguments, the working
                                     directory and the standard streams to the server, and exit
                                     with the exit code of pcs

pcs gets the environment of `serve`.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    import socket
    from typing import Callable, List

SOCKET = "/shim/socket"

LONGEST = 1 << 16
"""The maximum size in bytes of a request: the directory and the arguments."""


def ask(argv: List[str]) -> int:
    """Have pcs run with these arguments; return its exit code."""
    import socket

    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as server:
        server.connect(SOCKET)
        socket.send_fds(server, ["\0".join([os.getcwd(), *argv]).encode()], [0, 1, 2])
        return int(server.recv(LONGEST))


def serve(command: List[str]) -> int:
    """Run a command and every pcs in it; return the command's exit code."""
    import gc
    import importlib
    import select
    import socket
    import subprocess

    pcs = importlib.import_module("pcs.app")
    gc.freeze()         # otherwise each child would copy the pages that its collector scans
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(SOCKET)
        listener.listen()
        running = subprocess.Popen(command)     # no context: a child would wait at the end of it
        ended = os.pidfd_open(running.pid)
        while ended not in select.select([listener, ended], [], [])[0]:
            client, _ = listener.accept()
            child = os.fork()
            if child == 0:
                _become(client)
                _run(pcs.main)
            _, status = os.waitpid(child, 0)
            client.send(str(os.waitstatus_to_exitcode(status) & 0xff).encode())
            client.close()
        os.unlink(SOCKET)
        return running.wait()


def _run(main: Callable[[], object]) -> None:
    """Run pcs and exit with its exit code, skipping the slow interpreter shutdown."""
    code: object = 1
    try:
        code = main()
    except SystemExit as end:
        code = end.code
    except BaseException:
        sys.excepthook(*sys.exc_info())
    if isinstance(code, str):
        print(code, file=sys.stderr)
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(int(isinstance(code, str) or code or 0))


def _become(client: socket.socket) -> None:
    """Take over the client's arguments, working directory and standard streams."""
    import socket

    request, files, _, _ = socket.recv_fds(client, LONGEST, 3)
    directory, *argv = request.decode().split("\0")
    for number, file in enumerate(files):
        os.dup2(file, number)
        os.close(file)
    os.chdir(directory)
    sys.argv = ["pcs", *argv]


if __name__ == "__main__":
    sys.exit({"ask": ask, "serve": serve}[sys.argv[1]](sys.argv[2:]))
