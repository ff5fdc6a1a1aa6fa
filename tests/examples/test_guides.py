"""The programs of the how-to guides write the same rows with a disturbance as without one.

All programs share a worker. Each waits at its fault point until the disturbance has begun. A row
may repeat only if the job was killed, and only if the program lists it for that point.
"""

import signal

import pytest
from tests import services
from tests.examples.running_guides import GuideShop

pytestmark = pytest.mark.faults


def undisturbed(shop, _proxy):
    shop.run_to_points("none")


def deploy(shop, _proxy):
    shop.hold_at_points("deploy")
    shop.stop_worker()
    shop.start_worker()


def forced_deploy(shop, _proxy):
    """The worker gives up its running jobs, as it does at the end of the grace period."""
    shop.hold_at_points("kill")
    shop.worker.stop(signal.SIGQUIT)
    shop.start_worker()


def kill(shop, _proxy):
    shop.hold_at_points("kill")
    shop.kill_worker()
    shop.start_worker()


def child_kill(shop, _proxy):
    shop.run_to_points("child_kill")


def restart(shop, proxy):
    shop.hold_at_points("outage")
    proxy.server.stop()
    continue_in_outage(shop)
    proxy.server.start()
    shop.connect()


def failover(shop, proxy):
    """The proxy stands for a host name that changes late, and only for new connections."""
    replica = shop.enter_context(services.Redis())
    services.replicate(proxy.server, replica)
    shop.hold_at_points("outage")
    services.swap_roles(proxy.server, replica)
    continue_in_outage(shop)
    proxy.server = replica
    shop.connect()


def continue_in_outage(shop):
    (shop.folder / "outage").touch()
    try:
        shop.wait_until(lambda: not any((shop.folder / "held").iterdir()), "the outage in each job")
    finally:
        assert shop.held_cases() == []


STORES = ["sqlite", "redis", "postgres", "same_database", "rabbitmq"]
POOLS = ["threads", "processes", "asyncio"]
MATRIX = {
    undisturbed: (STORES, POOLS),
    deploy: (STORES, POOLS),
    forced_deploy: (STORES, POOLS),
    kill: (STORES, POOLS),
    child_kill: (STORES, ["processes"]),
    restart: (["redis", "postgres"], POOLS),
    failover: (["redis"], POOLS),
}
IN_CI = [
    (undisturbed, "rabbitmq", "asyncio"),
    (deploy, "sqlite", "processes"),
    (forced_deploy, "sqlite", "threads"),
    (kill, "same_database", "asyncio"),
    (restart, "postgres", "threads"),
    (failover, "redis", "asyncio"),
]
RUNS = [
    (disturb, store, pool)
    for disturb, (stores, pools) in MATRIX.items()
    for store in stores
    for pool in pools
]


@pytest.fixture
def proxy(store, start_service):
    """The way to the store's own server, if it has one."""
    if store == "redis":
        return start_service(services.Proxy, start_service(services.Redis, {"appendonly": "yes"}))
    if store == "postgres":
        return start_service(services.Proxy, start_service(services.Postgres))
    return None


@pytest.fixture
def shop(request, store, pool, proxy, new_database, redis_url, tmp_path):
    database_url = new_database()
    store_url = proxy.url if proxy else f"sqlite:///{tmp_path}/jobs.db"
    if store == "same_database":
        store_url = database_url
    elif store == "rabbitmq":
        store_url = f"{request.getfixturevalue('rabbitmq_url')}?state={store_url}"
    streams_url = store_url if store == "redis" else redis_url
    with GuideShop(pool, tmp_path, database_url, store_url, streams_url) as shop:
        shop.open()
        yield shop


@pytest.mark.parametrize(
    ("disturb", "store", "pool"),
    [pytest.param(*run, marks=() if run in IN_CI else pytest.mark.extended) for run in RUNS],
)
def test_each_program_writes_its_expected_rows(shop, proxy, disturb):
    disturb(shop, proxy)
    try:
        shop.finish_jobs()
    finally:
        differences = shop.differences(was_killed=disturb in (forced_deploy, kill, child_kill))
        assert not differences, "\n".join(differences)
