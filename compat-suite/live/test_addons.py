"""Each add-on observes and does the same on a live worker as it does on Celery."""

from pathlib import Path

import pytest

ADDONS = sorted(path.stem for path in Path(__file__).parent.glob("programs/addons/[a-z]*.py"))


@pytest.mark.parametrize("addon", ADDONS)
def test_addon(observe, on_celery, addon):
    assert observe(f"addons.{addon}") == on_celery(f"addons.{addon}")
