import functools

import pytest
from tests.upgrade.releases import export


@pytest.fixture(scope="session")
def source_of(tmp_path_factory):
    """A function from a released commit to the ``PYTHONPATH`` that runs it."""
    return functools.cache(lambda commit: export(commit, tmp_path_factory.mktemp(commit)))


@pytest.fixture
def url_of(request, tmp_path):
    """A function from a server's name to the URL of an empty store on it."""

    def url(name):
        if name == "sqlite":
            return f"sqlite:///{tmp_path}/jobs.db"
        return request.getfixturevalue(f"{name}_url")

    return url
