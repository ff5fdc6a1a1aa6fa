import pytest


@pytest.fixture
def url(request, store, tmp_path):
    if store == "sqlite":
        return f"sqlite:///{tmp_path}/jobs.db"
    if store == "rabbitmq":
        return "{}?state={}".format(*map(request.getfixturevalue, ("rabbitmq_url", "redis_url")))
    return request.getfixturevalue(f"{store}_url")
