"""The engine's connection to Redis follows Celery's settings, or refuses them."""

import kombu
import pytest
import redis
from kombu.exceptions import OperationalError
from tests import services
from tests.shim.known_tasks import known
from tests.waiting import PATIENCE

from celery import chord
from celery.exceptions import ImproperlyConfigured

pytestmark = pytest.mark.integration


def carried(site, **settings):
    """How many of two tasks arrive: one is sent by kombu, one by the engine's connection."""
    app = site.app(**settings)
    for _ in range(2):
        app.send_task("mark", [1])
    return len(site.reserve(app))


def test_broker_use_ssl_turns_tls_on(site, start_service):
    server = start_service(services.Redis, tls=True)
    tls = {"ssl_cert_reqs": "required", "ssl_ca_certs": str(server.certificate)}
    assert carried(site, broker_url=server.url.replace("rediss", "redis"), broker_use_ssl=tls) == 2


def test_a_bare_true_verifies_the_certificate(site, start_service):
    url = start_service(services.Redis, tls=True).url.replace("rediss", "redis")
    options = {"max_retries": 0}
    app = site.app(broker_url=url, broker_use_ssl=True, broker_transport_options=options)
    with pytest.raises(OperationalError, match="CERTIFICATE_VERIFY_FAILED"):
        app.send_task("mark", retry=False)


def test_tls_is_used_for_sentinels_and_their_master(site, start_service):
    master = start_service(services.Redis, tls=True)

    class TlsSentinel(services.Redis):
        def command(self):
            return [*super().command(), "--sentinel"]

    watch = {"sentinel": f"monitor main 127.0.0.1 {master.port} 1", "tls-replication": "yes"}
    sentinel = start_service(
        TlsSentinel, {**watch, "tls-ca-cert-file": master.certificate}, tls=True
    )
    to_sentinel = {"ssl": True, "ssl_ca_certs": str(sentinel.certificate)}
    settings = {
        "broker_url": f"sentinel://127.0.0.1:{sentinel.port}/1",
        "broker_use_ssl": {"ssl_ca_certs": str(master.certificate)},
        "broker_transport_options": {"master_name": "main", "sentinel_kwargs": to_sentinel},
    }
    assert carried(site, **settings) == 2


def test_credentials_work_with_an_acl_that_allows_only_the_prefix(site, start_service):
    server = start_service(services.Redis, users=["user shop on >word ~shop:* &shop:* +@all"])
    login = {"broker_user": "shop", "broker_password": "word"}
    options = {"global_keyprefix": "shop:"}
    assert carried(site, broker_url=server.url, broker_transport_options=options, **login) == 2
    assert all(key.startswith("shop:") for key in server.cli("KEYS", "*").split())
    assert server.cli("CLIENT", "LIST").count("user=default") == 1


def test_prefixes_separate_messages_and_workflows(site):
    apps = [site.app(broker_transport_options={"global_keyprefix": p}) for p in ("", "a:", "b:")]
    for app in apps[:2]:
        app.send_task("mark", [1])
        (known(app, "mark", [1]) | known(app, "mark")).delay()
    assert [len(site.reserve(app)) for app in reversed(apps)] == [0, 2, 2]


def test_an_app_with_a_prefix_leaves_the_jobs_outside_it_alone(site):
    site.native_app().send_task("mark", [1])
    assert site.reserve(site.app(broker_transport_options={"global_keyprefix": "a:"})) == []


def test_a_unix_socket_url_selects_a_database(site, redis_server):
    assert carried(site, broker_url=f"redis+socket://{redis_server.unix_path}?virtual_host=3") == 2


def test_a_failover_list_skips_an_unreachable_server(site, start_service):
    down = start_service(services.Redis)
    down.kill()
    assert carried(site, broker_url=[down.url, site.url]) == 2


def test_a_worker_and_beat_announce_a_failover_list_without_its_passwords(site):
    urls = [site.url, site.url.replace("//", "//user:hidden@")]
    site.tasks(f"app.conf.broker_read_url = app.conf.broker_write_url = {urls}")
    del site.program.environment["CELERY_BROKER_URL"]
    worker = site.worker()
    beat = site.program.start("beat", "-l", "INFO")
    beat.wait_for("beat: Starting")
    for process in (worker, beat):
        assert ";".join(urls).replace("hidden", "**") in process.output
        assert "Traceback" not in process.output


@pytest.mark.parametrize("rights", ["+@all", "+@all -client"])
def test_a_push_wakes_the_worker_with_and_without_client_tracking(site, start_service, rights):
    server = start_service(services.Redis, users=[f"user default on nopass ~* &* {rights}"])
    app = site.app(broker_url=server.url)
    listener = site.store(app).listen(["celery"])
    try:
        for priority in (0, 9):
            listener.clear()
            app.send_task("mark", [1], priority=priority)
            assert listener.wait(PATIENCE)
            assert len(site.reserve(app)) == 1
    finally:
        listener.close()


def test_a_worker_waits_for_a_server_that_starts_late(site, start_service):
    server = start_service(services.Redis)
    server.kill()
    worker = site.program.worker("-P", "solo", "-l", "INFO", CELERY_BROKER_URL=server.url)
    worker.wait_for("Cannot connect to")
    server.start()
    assert site.app(broker_url=server.url).send_task("mark", [1]).get(PATIENCE) == 1


@pytest.mark.parametrize(
    ("name", "value"),
    [("broker_use_ssl", True), ("broker_password", "word"), ("taskmq_wire", "both")],
)
def test_settings_that_cannot_be_honoured_are_refused_by_name(site, name, value):
    app = site.app(broker_url=f"{site.url}?namespace=own", **{name: value})
    with pytest.raises(ImproperlyConfigured, match=name):
        app.send_task("mark")


def test_max_batch_limits_a_canvas(site):
    app = site.app(broker_transport_options={"max_batch": 10}, result_backend=site.url)
    noop = app.task(lambda *args: None, name="noop")
    with pytest.raises(Exception, match="limit is 10 jobs and dependencies"):
        chord([noop.s() for _ in range(20)])(noop.s())
    assert site.reserve(app) == []


def test_a_publish_goes_on_after_its_queue_was_declared_on_a_new_connection(site, monkeypatch):
    declare, errors = kombu.Queue.declare, [redis.ConnectionError("reset")]

    def fail_once(queue, *arguments, **options):
        if errors:
            raise errors.pop()
        return declare(queue, *arguments, **options)

    monkeypatch.setattr(kombu.Queue, "declare", fail_once)
    site.app().send_task("mark", ["once"])
    assert (errors, site.redis.llen("celery")) == ([], 1)
