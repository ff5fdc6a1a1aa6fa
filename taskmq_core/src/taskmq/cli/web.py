"""``taskmq web``: serve the dashboard with uvicorn."""

from __future__ import annotations

import argparse
import pkgutil
import signal
import socket
import sys
from contextlib import ExitStack
from importlib.util import find_spec
from typing import Any

from taskmq import ConfigError, logs

from .app_loading import explain_import, open_store
from .exits import Exit
from .web_settings import PASSWORD, web_settings

__all__ = ["serve"]


def serve(arguments: argparse.Namespace) -> int:
    """Serve until SIGTERM or Ctrl-C."""
    for name in ("jinja2", "starlette", "uvicorn"):
        if find_spec(name) is None:
            raise ConfigError(
                f"the dashboard needs {name}: install the `web` extra, or run "
                "`pip install jinja2 starlette uvicorn`"
            )
    # Imported here, so that a missing extra gets the message above.
    import uvicorn

    from taskmq.web import create_app
    from taskmq.web.access import is_loopback
    from taskmq.web.demo import running_demo
    from taskmq.web.demo_history import sample_points
    from taskmq.web.standalone import Standalone

    settings = web_settings(arguments)
    password = settings.password
    if password is None and (arguments.allowed_hosts or not is_loopback(settings.host)):
        raise ConfigError(f"serving beyond loopback needs authentication: set {PASSWORD}")
    if arguments.allow_submit and arguments.read_only:
        raise ConfigError("--read-only refuses every action: leave out --allow-submit")
    if arguments.demo and (arguments.app or arguments.transport):
        raise ConfigError("--demo brings its own app: leave out --app and --transport")
    # uvicorn raises the signal again after its shutdown; the demo's workers must still be stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(Exit.OK))
    with ExitStack() as stack:
        listener = stack.enter_context(_listen(settings.host, settings.port))
        app = stack.enter_context(running_demo()) if arguments.demo else open_store(arguments)
        dashboard = create_app(
            app,
            password=password,
            allowed_hosts=arguments.allowed_hosts or (),
            read_only=arguments.read_only,
            allow_submit=arguments.allow_submit or arguments.demo,
            redact=_function(arguments.redact) if arguments.redact else None,
        )
        if arguments.demo:
            dashboard.state.sampler.add_history(sample_points(app._runtime.clock.now()))
        logs.configure("info", stream=sys.stderr)
        host = f"[{settings.host}]" if ":" in settings.host else settings.host
        address = f"{host}:{listener.getsockname()[1]}{settings.url_prefix}"
        print(f"Dashboard: http://{address}/ (Ctrl-C stops it)", flush=True)
        config = uvicorn.Config(
            Standalone(dashboard, settings.url_prefix),
            root_path=arguments.root_path.rstrip("/"),
            log_level="warning",
            server_header=False,
            timeout_graceful_shutdown=5,
        )
        uvicorn.Server(config).run([listener])
    return Exit.OK


def _listen(host: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server((host, port), family=family)
    except OSError as error:
        raise ConfigError(
            f"cannot listen on {host} port {port} ({error.strerror}): change --host or --port"
        ) from None
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


def _function(spec: str) -> Any:
    with explain_import(spec):
        found = pkgutil.resolve_name(spec)
    if not callable(found):
        raise ConfigError(f"--redact must name a function such as hooks:redact, got {spec!r}")
    return found
