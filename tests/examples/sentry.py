"""Runs in a shop's processes: starts Sentry if the test asks for it."""

import os
import pkgutil
from pathlib import Path


def init_if_requested(*integrations):
    """The integrations are named, because Sentry would import every framework of the tests."""
    if os.environ.get("USE_SENTRY") != "1":
        return
    import sentry_sdk

    class Discard(sentry_sdk.transport.Transport):
        def capture_envelope(self, envelope):
            Path("sentry-reported").touch()

    sentry_sdk.init(
        "http://key@127.0.0.1/1",
        transport=Discard,
        traces_sample_rate=1.0,
        auto_enabling_integrations=False,
        integrations=[
            pkgutil.resolve_name(f"sentry_sdk.integrations.{name.lower()}:{name}Integration")()
            for name in integrations
        ],
    )
