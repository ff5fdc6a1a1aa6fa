"""The loader of the implicit default app, which reads ``celeryconfig.py``."""

from __future__ import annotations

import os
import warnings
from typing import Any

from celery.exceptions import NotConfigured
from celery.utils.collections import DictAttribute
from celery.utils.serialization import strtobool

from .base import BaseLoader

__all__ = ("DEFAULT_CONFIG_MODULE", "Loader")

DEFAULT_CONFIG_MODULE = "celeryconfig"
C_WNOCONF = strtobool(os.environ.get("C_WNOCONF") or False)
"""Whether to warn when the configuration module is missing."""


class Loader(BaseLoader):
    """Reads the module that ``CELERY_CONFIG_MODULE`` names, else ``celeryconfig``."""

    def setup_settings(self, settingsdict: dict[str, Any]) -> Any:
        """Wrap a settings object as a mapping."""
        return DictAttribute(settingsdict)

    def read_configuration(self, fail_silently: Any = True) -> Any:
        name = os.environ.get("CELERY_CONFIG_MODULE") or DEFAULT_CONFIG_MODULE
        try:
            source = self._import_config(name)
        except ImportError:
            if not fail_silently:
                raise
            if C_WNOCONF:
                warnings.warn(
                    NotConfigured(
                        f"no {name} module was found: make sure that it can be "
                        "imported, or make an app with celery.Celery(...)"
                    ),
                    stacklevel=2,
                )
            return self.setup_settings({})
        self.configured = True
        return source
