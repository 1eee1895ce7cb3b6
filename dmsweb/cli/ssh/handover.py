"""The `ProxyCommand` of dms: hands its streams to the shared server of a host, or runs the command that starts one.

    python -I -S FILE LOGIN_FILE COMMAND...

It runs for every `ssh`, so it imports almost nothing. `ssh-config` copies it beside the SSH configuration, so later
releases have to keep its exchange with `dmsweb.cli.ssh.sharing`.
"""

# `socket`, `hashlib` and `pathlib` would double the time that this program takes.
import _blake2
import _socket
import os
import stat
import sys

SOCKET_VARIABLE = "DMS_SSH_SOCKET"
READY = b"1"
READY_TIMEOUT_S = 3.0
# macOS allows 103 bytes for the path of a socket, and the name takes up to 29.
FOLDER_MAX_BYTES = 72


def prepare_socket_folder() -> str:
    """Return a folder with a short path that only this user can enter; empty if somebody else could."""
    name = f"dms-ssh-{os.getuid()}"
    for parent in (os.environ.get("XDG_RUNTIME_DIR", ""), os.environ.get("TMPDIR", ""), "/tmp"):
        folder = os.path.join(parent, name)
        if not os.path.isabs(folder) or len(os.fsencode(folder)) > FOLDER_MAX_BYTES:
            continue
        try:
            os.mkdir(folder, mode=0o700)
        except FileExistsError:
            pass
        except OSError:
            continue
        status = os.lstat(folder)
        is_private = status.st_uid == os.getuid() and not status.st_mode & 0o077
        return folder if is_private and stat.S_ISDIR(status.st_mode) else ""
    return ""


def compute_socket_name(login_file: str, command: list[str]) -> str:
    """Return a hash of all that chooses the site, the login, the deployment and the service."""
    try:
        with open(login_file, "rb") as file:
            login = file.read()
    except OSError:
        login = b""
    variables = sorted(
        (name, os.environ[name])
        for name in os.environ
        if name.startswith(("DMS_", "SSL_CERT_")) or name.lower().endswith("_proxy")
    )
    return _blake2.blake2b(ascii((command, login, variables)).encode(), digest_size=10).hexdigest()


def hand_over_streams(path: str) -> bool:
    """Let the server at `path` serve the standard streams, and wait for their end. Return False if it does not."""
    link = _socket.socket(_socket.AF_UNIX)
    try:
        link.settimeout(READY_TIMEOUT_S)
        link.connect(path)
        if link.recv(1) != READY:
            return False
        streams = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
        link.sendmsg([READY], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, streams)])
        link.settimeout(None)
        link.recv(1)
    except OSError:
        return False
    finally:
        link.close()
    return True


def main(login_file: str, command: list[str]) -> None:
    """Use the shared server, or become the command."""
    if folder := prepare_socket_folder():
        path = os.path.join(folder, compute_socket_name(login_file, command))
        if hand_over_streams(path):
            return
        os.environ[SOCKET_VARIABLE] = path
    try:
        os.execv(command[0], command)  # noqa: S606
    except OSError as error:
        sys.exit(f"dms: {command[0]}: {error.strerror}; if it has moved, run its command ssh-config again")


if __name__ == "__main__":
    try:
        main(sys.argv[1], sys.argv[2:])
    except KeyboardInterrupt:
        sys.exit(130)
