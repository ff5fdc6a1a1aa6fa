"""The version of the engine, which may be installed without metadata of its own."""

import taskmq

__all__ = ["ENGINE_VERSION"]

ENGINE_VERSION = taskmq.__version__
