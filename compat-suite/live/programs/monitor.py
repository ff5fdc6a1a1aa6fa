"""Ask a monitor's HTTP server on the loopback interface."""

import common
import requests


def get(port, path):
    """The response, or None while the server is starting."""
    try:
        return requests.get(f"http://127.0.0.1:{port}/{path}", timeout=common.TIMEOUT)
    except requests.ConnectionError:
        return None
