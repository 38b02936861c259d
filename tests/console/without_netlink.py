"""Runs a command that isn't told about changes of the network: without_netlink.py COMMAND...

Chromium fails requests with ERR_NETWORK_CHANGED, even on loopback, whenever the host gets or loses an address, as it does
during tests with network namespaces. A seccomp filter refuses the socket on which Chromium would learn of this.
"""

import ctypes
import errno
import os
import platform
import signal
import socket
import struct
import sys

SOCKET_CALLS = {"x86_64": 41, "aarch64": 198}
PR_SET_NO_NEW_PRIVS, PR_SET_SECCOMP, SECCOMP_MODE_FILTER = 38, 22, 2
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, RETURN_ERROR = 0x7FFF0000, 0x00050000
# Offsets in `struct seccomp_data`.
NUMBER, FIRST_ARGUMENT, THIRD_ARGUMENT = 0, 16, 32


def refuse_route_sockets(socket_call: int) -> None:
    program = [
        (LOAD, 0, 0, NUMBER),
        (JUMP_IF_EQUAL, 0, 5, socket_call),
        (LOAD, 0, 0, FIRST_ARGUMENT),
        (JUMP_IF_EQUAL, 0, 3, socket.AF_NETLINK),
        (LOAD, 0, 0, THIRD_ARGUMENT),
        (JUMP_IF_EQUAL, 0, 1, socket.NETLINK_ROUTE),
        (RETURN, 0, 0, RETURN_ERROR | errno.EAFNOSUPPORT),
        (RETURN, 0, 0, ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *line) for line in program))
    filters = ctypes.create_string_buffer(struct.pack("@HP", len(program), ctypes.addressof(code)))

    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or libc.prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, filters, 0, 0):
        sys.exit(f"the kernel accepts no seccomp filter: {os.strerror(ctypes.get_errno())}")


if __name__ == "__main__":
    if platform.machine() in SOCKET_CALLS:
        refuse_route_sockets(SOCKET_CALLS[platform.machine()])
    # Python ignores this signal, and the command would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    os.execvp(sys.argv[1], sys.argv[1:])
