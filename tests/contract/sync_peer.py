# SPDX-License-Identifier: GPL-2.0-or-later
"""A stand-in for ssh: it runs the receiver on a node in a directory, as the peer's sshd does.

The arguments are the server's socket, the node's directory, the node's name and the command.
Importing the receiver takes longer than running it. So a server imports it once for all tests, and
forks for each call.
"""

import os
import struct
import sys

import _socket      # importing socket would take as long as starting Python


def call(server: str, *words: str) -> int:
    """Make the server run the command with our standard files; return the exit code."""
    connection = _socket.socket(_socket.AF_UNIX)
    connection.connect("\0" + server)
    connection.sendmsg(["\0".join(words).encode()], [
        (_socket.SOL_SOCKET, _socket.SCM_RIGHTS, struct.pack("3i", 0, 1, 2))])
    return int.from_bytes(connection.recv(1) or b"\xff", "big")


def serve(number: int) -> None:
    """Serve the listening socket with this descriptor until the tests close our stdin."""
    import select
    import signal
    import socket

    sys.path.insert(0, os.path.join(os.path.dirname(os.path.realpath(__file__)), "../../lib"))
    from mailha.node.machine import Machine         # needs the changed sys.path
    from mailha.sync import receiving

    listener = socket.socket(fileno=number)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)       # reap the children automatically
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        connection, _ = listener.accept()
        if os.fork():
            connection.close()
            continue
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        request, files, _, _ = socket.recv_fds(connection, 1 << 16, 3)
        for number, file in enumerate(files):
            os.dup2(file, number)
            os.close(file)
        root, _, *command = request.decode().split("\0")
        code = 255
        try:
            if os.path.isdir(root):
                receiving.serve(Machine(root), " ".join(command))
                code = 0
            else:
                print("ssh: connect to host 192.0.2.2 port 22: Connection refused",
                      file=sys.stderr, flush=True)
        finally:
            connection.send(bytes([code]))
            os._exit(code)


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(int(sys.argv[2]))
    else:
        sys.exit(call(*sys.argv[1:]))
