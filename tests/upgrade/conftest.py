import functools

import pytest
from tests.servers import locked
from tests.upgrade.releases import export


@pytest.fixture(scope="session")
def source_of(tmp_path_factory, worker_id):
    """A function from a released commit to the ``PYTHONPATH`` that runs it.

    The processes of a run share the source, so that it is compiled once.
    """
    own = tmp_path_factory.getbasetemp()

    @functools.cache
    def source(commit):
        folder = (own if worker_id == "master" else own.parent) / commit
        folder.mkdir(exist_ok=True)
        with locked(folder):
            if not (folder / "path").exists():
                (folder / "path").write_text(export(commit, folder))
        return (folder / "path").read_text()

    return source


@pytest.fixture
def url_of(request, tmp_path):
    """A function from a server's name to the URL of an empty store on it."""

    def url(name):
        if name == "sqlite":
            return f"sqlite:///{tmp_path}/jobs.db"
        return request.getfixturevalue(f"{name}_url")

    return url
