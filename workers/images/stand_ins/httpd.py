"""`httpd [-f] [-v] [-p [ADDRESS:]PORT] [-h FOLDER]` serves the files of a folder, as busybox's does."""

import argparse
import os
import socket
import sys
lazy from http import HTTPStatus, server


def parse_options() -> argparse.Namespace:
    """Return the options of the command line."""
    parser = argparse.ArgumentParser(prog="httpd", add_help=False)
    parser.add_argument("-f", dest="foreground", action="store_true")
    parser.add_argument("-v", dest="verbose", action="store_true")
    parser.add_argument("-p", dest="address", default="80")
    parser.add_argument("-h", dest="folder", default=".")
    return parser.parse_args()


def detach() -> None:
    """Continue in the background, without the caller's streams."""
    if os.fork():
        os._exit(0)
    os.setsid()
    nothing = os.open(os.devnull, os.O_RDWR)
    for stream in range(3):
        os.dup2(nothing, stream)


def serve(listener: socket.socket, *, verbose: bool) -> None:
    """Answer requests for the files of the current folder."""

    class Handler(server.SimpleHTTPRequestHandler):
        def list_directory(self, path: object) -> None:  # noqa: ARG002
            self.send_error(HTTPStatus.NOT_FOUND)

        def log_message(self, format: str, *args: object) -> None:  # noqa: A002
            if verbose:
                super().log_message(format, *args)

    # Its own binding would look up the host's name, which can take seconds.
    httpd = server.ThreadingHTTPServer(listener.getsockname(), Handler, bind_and_activate=False)
    httpd.socket = listener
    httpd.serve_forever()


def main() -> None:
    """Listen, and serve until the process is killed."""
    options = parse_options()
    host, _, port = options.address.rpartition(":")
    try:
        os.chdir(options.folder)
        listener = socket.create_server((host, int(port)))
    except (OSError, ValueError, OverflowError) as error:
        sys.exit(f"httpd: {error}")
    if not options.foreground:
        detach()
    serve(listener, verbose=options.verbose)


if __name__ == "__main__":
    main()
