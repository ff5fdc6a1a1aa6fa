"""The shop with its own servers and two workers: its faults and its measurements."""

import contextlib
import shutil
import time
from collections import Counter

import psutil
import psycopg
import redis
from tests import services
from tests.examples.running_shop import TOP, Shop
from tests.examples.variants import CELERY
from tests.services.processes import descendants
from tests.waiting import PATIENCE

from taskmq import App, Config

CONCURRENCY, OUTAGE_SECONDS = 2, 3


class Deployment(Shop):
    """`steady_worker` is never stopped. Deploys and kills replace `worker`."""

    def __init__(self, variant, folder, postgres, redis_server):
        super().__init__(variant, folder / "shop", postgres.url)
        self.logs, self.postgres, self.redis = folder, postgres, redis_server
        self.servers = [server for server in (postgres, redis_server) if server]
        self.variables |= {
            "PYTHONPATH": f"{self.folder}:{TOP}",
            "DJANGO_SETTINGS_MODULE": "tests.soak.shop.settings",
            "STORE_URL": (redis_server or postgres).url,
            "PACKING_DELAY": "2",
        }
        self.exits = []
        """The processes that ended unasked, or with an error."""

    def open(self):
        for server in self.servers:
            self.callback(shutil.copy, server.log_path, self.logs / f"{server.program}.log")
        super().open()
        self.steady_worker = self._start_worker("steady")
        self.worker = self._start_worker("replaced")

    def start_server(self):
        super().start_server(self.logs / "web.log")

    def _start_worker(self, name):
        command = f"{self.variant.worker} --concurrency {CONCURRENCY}"
        if self.variant is CELERY:
            command += f" --pool prefork --loglevel INFO --hostname {name}@%h"
        return self.enter_context(self.running(command, log=self.logs / f"worker-{name}.log"))

    def query(self, statement, *parameters):
        """Connect each time, because the server restarts."""
        with psycopg.connect(self.postgres.url) as db:
            return db.execute(statement, parameters or None).fetchall()

    def faults(self):
        """One round of faults, by name."""
        faults = {"deploy": self.deploy, "kill worker": self.replace_killed_worker}
        for how in ("kill", "stop"):
            for server in self.servers:
                faults[f"{how} {server.program}"] = lambda s=server, how=how: outage(s, how)
        return faults

    def deploy(self):
        old = {"worker": self.worker, "web server": self.server}
        self.worker.terminate()
        self.start_server()
        old["web server"].terminate()
        for name, process in old.items():
            if status := process.wait(PATIENCE):
                self.exits.append(f"a deploy ended the {name} with status {status}")
        self.worker = self._start_worker("replaced")

    def replace_killed_worker(self):
        self.kill_worker()
        self.worker = self._start_worker("replaced")

    def check_processes(self):
        """Whether the workers and the web server still run."""
        for name, process in [
            ("steady worker", self.steady_worker),
            ("replaced worker", self.worker),
            ("web server", self.server),
        ]:
            if process.poll() is not None:
                self.exits.append(f"the {name} exited unasked with status {process.poll()}")
                return False
        return True

    def job_counts(self):
        """The unfinished jobs, wherever they wait, and the failed ones."""
        with App(Config(transport=self.variables["STORE_URL"])) as app:
            stats = app.transport.stats()
        unfinished = sum(q.ready + q.delayed + q.running + q.waiting + q.held for q in stats)
        if self.redis:
            unfinished += int(self.redis.cli("LLEN", "celery"))
            with contextlib.suppress(psycopg.errors.UndefinedTable):  # created on first use
                unfinished += self.query("SELECT count(*) FROM taskmq.outbox")[0][0]
        return unfinished, sum(q.dead for q in stats)

    def sample(self):
        parts = self._store_bytes()
        return {
            "memory": self._memory(),
            "connections": self._connections(),
            "store": sum(parts.values()),
            "parts": parts,
            "vacuums": dict(
                self.query(
                    "SELECT relname, autovacuum_count FROM pg_stat_user_tables"
                    " WHERE schemaname = 'taskmq' AND autovacuum_count > 0"
                )
            ),
        }

    def _memory(self):
        total = 0
        for pid in descendants(self.steady_worker.pid):
            with contextlib.suppress(psutil.NoSuchProcess):
                total += psutil.Process(pid).memory_info().rss
        return total

    def _connections(self):
        ((count,),) = self.query(
            "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'"
        )
        return count + (len(self.redis.cli("CLIENT", "LIST").splitlines()) if self.redis else 0)

    def _store_bytes(self):
        """The size of each of taskmq's tables, and of each kind of key in Redis."""
        tables = self.query(
            "SELECT relid::regclass::text, pg_total_relation_size(relid)"
            " FROM pg_stat_user_tables WHERE schemaname = 'taskmq'"
        )
        parts = Counter(dict(tables))
        if self.redis:
            with redis.Redis.from_url(self.redis.url, decode_responses=True) as client:
                keys, sizes = client.keys(), client.pipeline(transaction=False)
                for key in keys:
                    sizes.memory_usage(key, samples=0)
                for key, size in zip(keys, sizes.execute(), strict=True):
                    parts[":".join(key.split(":")[:2])] += size or 0
        return parts


def outage(server, how):
    if how == "kill":
        server.kill()
    else:
        server.stop()
    time.sleep(OUTAGE_SECONDS)
    server.start()


@contextlib.contextmanager
def deployed(variant, store, folder):
    with (
        services.Postgres({"autovacuum_naptime": "10s"}) as postgres,
        services.Redis({"appendonly": "yes"})
        if store == "redis"
        else contextlib.nullcontext() as redis_server,
        Deployment(variant, folder, postgres, redis_server) as shop,
    ):
        shop.open()
        yield shop
