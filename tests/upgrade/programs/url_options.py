"""Print how the importable taskmq reads URLs that use every documented option."""

import dataclasses

from taskmq.transports.amqp import options as amqp
from taskmq.transports.postgres import options as postgres
from taskmq.transports.redis import options as redis
from taskmq.transports.sqlite import options as sqlite

TLS = "ssl_ca_certs=a&ssl_certfile=b&ssl_keyfile=c&ssl_cert_reqs=none&ssl_check_hostname=0"
BROKER = "amqps://app:secret@one/shop?state=sqlite:///jobs.db"
URLS = {
    "redis://app:secret@one:7/2?namespace=shop&key_prefix=a:&failure_ttl=9&max_batch=50": redis,
    "redis://one?prefix=shop&timeout=9&connect_timeout=3&protocol=2&db=4&lua=off": redis,
    "redis://one:7000,two:7000?cluster=1&lua=on": redis,
    f"rediss://one?{TLS}": redis,
    "unix:///run/redis.sock?db=1": redis,
    "redis+sentinel://one,two:7/main/3?sentinel_username=app&sentinel_password=secret": redis,
    "sqlite:////data/jobs.db?synchronous=full&busy_timeout=9": sqlite,
    "postgresql://app@one/db?schema=shop&timeout=9&connections=3&pooler=transaction": postgres,
    "postgresql://app@one/db?prefix=shop&create=off&connect_timeout=3": postgres,
    f"{BROKER}&namespace=shop&queue_type=quorum&queue_expires=90&publish_timeout=9": amqp,
    f"{BROKER}&prefix=shop&max_priority=18&connect_timeout=3&heartbeat=0&patience=0.5": amqp,
    f"{BROKER}&without_broker=store&ca=a&cert=b&key=c": amqp,
}

for url, module in URLS.items():
    parsed = module.parse(url)
    for field in dataclasses.fields(parsed):
        value = getattr(parsed, field.name)
        if value != field.default:  # a default may change
            print(url, f"{field.name}={value!r}")
