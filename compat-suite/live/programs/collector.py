"""A loopback HTTP server that replaces a monitoring vendor's, and keeps what agents send."""

import gzip
import json
import os
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import common
import scenario

received = []


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        if self.headers["Transfer-Encoding"] == "chunked":
            body = b"".join(iter(self.read_chunk, b""))
        else:
            body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        if self.headers["Content-Encoding"] == "gzip":
            body = gzip.decompress(body)
        received.append((self.path, body))
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    do_GET = do_PUT = do_POST  # noqa: N815

    def read_chunk(self):
        size = int(self.rfile.readline(), 16)
        return self.rfile.read(size + 2)[:size]

    def log_message(self, *arguments):
        pass


# The first process of a program serves; those that it starts inherit the address.
if "COLLECTOR_ADDRESS" not in os.environ:
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    os.environ["COLLECTOR_ADDRESS"] = f"127.0.0.1:{server.server_port}"
ADDRESS = os.environ["COLLECTOR_ADDRESS"]
URL = f"http://{ADDRESS}"


def bodies(path):
    return [body for target, body in received if target.startswith(path)]


def documents(path):
    return [json.loads(body) for body in bodies(path)]


def wait_for(path):
    common.until(lambda: bodies(path))


def span_tree(spans):
    """Each span's path from its root and its details, from (id, parent id, name, details)."""
    spans = list(spans)
    paths = common.paths_by_id(span[:3] for span in spans)
    return scenario.in_order([paths[span[0]], span[3]] for span in spans)
