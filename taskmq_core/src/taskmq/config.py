"""Configuration: one frozen value, checked when it is built.

>>> Config(transport="sqlite:///jobs.db", concurency=8)
Traceback (most recent call last):
taskmq.errors.ConfigError: Config has no field 'concurency'; did you mean 'concurrency'?

Precedence is explicit argument, then environment variable, then default. Every `Config` reads
``TASKMQ_TRANSPORT``; only `Config.from_env` reads the others of `Config.environment_variables`.
"""

from __future__ import annotations

import dataclasses
import functools
import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, TypeVar, get_args

from .base.environment import variable_value
from .base.given_transport import GivenTransport, is_transport
from .base.name_advice import advice, suggestion
from .base.units import (
    SIZE_EXAMPLE,
    Bytes,
    DefaultedSeconds,
    OptionalBytes,
    OptionalSeconds,
    Seconds,
    initially,
    parse_size,
    to_seconds,
)
from .base.urls import normalized, without_passwords
from .base.validation import (
    Check,
    boolean,
    count,
    name_of,
    nearest,
    not_negative,
    number,
    one_of,
    optional,
    parse_address,
    positive,
    text,
)
from .errors import ConfigError
from .jobs.envelope import DAY
from .jobs.limits import Capacity, Rate, RateScope, check_rate
from .jobs.retry import Retry

__all__ = ["Config", "PoolName", "QueueConfig"]

T = TypeVar("T")

if TYPE_CHECKING:
    from .base.units import Converted

    Keys = Converted[Sequence[str | bytes], Sequence[str]]
else:
    Keys = Sequence[str]

PREFIX = "TASKMQ_"
BOOLEANS = {
    "1": True,
    "true": True,
    "yes": True,
    "on": True,
    "0": False,
    "false": False,
    "no": False,
}
BOOLEANS |= {"off": False}
CAPABILITIES = (
    "durable",
    "shared",
    "global_priority",
    "fifo",
    "weighted_turns",
    "dependencies",
    "workflows",
    "workflow_pauses",
    "wakeups",
    "limits",
    "stored_limits",
    "ordered",
    "capacity",
    "fair_turns",
    "unique",
    "steps",
    "output",
    "transactional",
    "priority_aging",
)
"""Valid names for ``require``: the boolean fields of `taskmq.transport.Capabilities`."""
NOT_SETTINGS = re.compile(r"APP|DEBUG|WEB_PASSWORD|WIRE|REPLACES|CELERY_.*|(SERVICE|PORT)(_.*)?")
"""``TASKMQ_`` variables that are not settings: the CLI's, taskmq-celery's, and those that
Kubernetes injects for a service named ``taskmq``."""
DURATIONS = (
    "lease",
    "heartbeat_interval",
    "shutdown_timeout",
    "publish_timeout",
    "block_timeout",
    "result_ttl",
    "key_ttl",
    "dedup_ttl",
    "park_ttl",
    "dead_letter_ttl",
    "task_timeout",
    "task_hard_timeout",
    "poll_interval",
    "max_poll_interval",
    "idle_interval",
    "priority_aging",
)
SIZES = (
    "job_log_bytes",
    "keep_arguments",
    "max_memory_per_child",
    "max_message_bytes",
    "max_output_bytes",
    "max_result_bytes",
    "offload_above",
)
URLS = ("transport", "result", "outbox", "payload_store", "celery_result_backend")
CHOICES = (
    "pool",
    "event_loop",
    "serializer",
    "id_format",
    "start_method",
    "log_format",
    "events",
    "unsupported_limits",
    "require",
)
"""The settings whose values are lower-case words."""
PoolName = Literal["solo", "threads", "processes", "asyncio", "gevent", "eventlet"]
"""The built-in pools. A setting takes any text, because of plugins and environment variables."""

DEFAULT_POOL = "THREADS".lower()
"""A new object, so that ``is`` tells the default from ``pool="threads"``."""
DEFAULT_TIMEZONE = "utc".upper()
"""Likewise for ``timezone="UTC"``."""


def _only_known_fields(cls: type[T]) -> type[T]:
    """Turn the TypeError for an unknown field into a `ConfigError` that names the nearest."""
    original: Callable[..., None] = cls.__init__
    names = [f.name for f in dataclasses.fields(cls)]  # type: ignore[arg-type]  # T is a dataclass

    @functools.wraps(original)
    def checked(self: T, *args: Any, **kwargs: Any) -> None:
        for name in kwargs:
            if name not in names:
                hint = suggestion("setting", name, names)
                raise ConfigError(f"{cls.__name__} has no field {name!r}{hint}")
        original(self, *args, **kwargs)

    setattr(cls, "__init__", checked)  # noqa: B010  # mypy forbids the plain assignment
    return cls


@_only_known_fields
@dataclass(frozen=True, slots=True, kw_only=True)
class QueueConfig:
    """The settings of one queue. Raises `ConfigError` for an invalid value."""

    weight: int = 1
    """The queue's share of reservations among queues whose next jobs have equal priority."""
    rate_limit: str | Rate | None = None
    """The maximum start rate of the queue's jobs, across all workers."""
    rate_scope: RateScope = "fleet"
    """With ``"worker"``, each worker enforces the rate separately."""
    capacity: int | None = None
    """The maximum number of waiting jobs: ready, delayed or held by a limit."""
    overflow: Literal["reject", "block", "drop_oldest"] = "reject"
    """When the queue is full: ``reject`` raises `QueueFull`; ``block`` waits up to
    ``block_timeout`` first; ``drop_oldest`` dead-letters the oldest ready jobs of the lowest
    priority (reason ``queue_full``)."""
    block_timeout: Seconds = initially(30.0)
    max_running: int | None = None
    """The maximum number of a worker's slots that the queue may use. ``None``: all."""
    fair_weights: Mapping[str, float] = field(default_factory=dict)
    """The weight of each ``fair_key`` value. Unlisted keys have weight 1."""

    def __post_init__(self) -> None:
        _convert_and_check(self, _QUEUE_CHECKS, "QueueConfig.")

    @property
    def room(self) -> Capacity | None:
        """The capacity as the store enforces it. Blocking is done by the producer."""
        if self.capacity is None:
            return None
        drops = self.overflow == "drop_oldest"
        return Capacity(self.capacity, "drop_oldest" if drops else "reject")


@_only_known_fields
@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The settings of an app. Raises `ConfigError` for an invalid value.

    Durations are seconds and sizes are bytes. A ``timedelta``, or text such as ``"5m"`` and
    ``"300M"``, is converted.
    """

    transport: str | Any = ""
    """URL of the store, such as ``memory://``, ``sqlite:///path``, ``redis://…``,
    ``postgresql://…`` or ``amqp://…``. Or an open `Transport`, which the app never closes.
    The default is ``TASKMQ_TRANSPORT``. Without either, only an eager or isolated app has a store.
    """
    result: str | None = None
    """Results are stored with their jobs, so this can only repeat ``transport``."""
    default_queue: str = "default"
    queues: Mapping[str, QueueConfig] = field(default_factory=dict)
    """Settings by queue name. Queues need not be declared; the default weight is 1."""
    concurrency: int = 4
    """Slots of a worker: how many jobs it runs at once."""
    pool: PoolName | str = DEFAULT_POOL
    """``solo``, ``threads``, ``processes``, ``asyncio``, or ``plugin:NAME``. If none is named,
    async tasks run on an event loop, plain jobs with a time limit in child processes, and other
    jobs in threads."""
    event_loop: Literal["asyncio", "uvloop"] = "asyncio"
    """The event loop of the asyncio pool. ``uvloop`` must be installed separately."""
    thread_limit: int | None = None
    """The most plain tasks that the asyncio pool runs at once, each in a thread. ``None``: up to
    ``concurrency``. It also bounds the threads pool."""
    unsupported_limits: Literal["refuse", "warn"] = "refuse"
    """With ``warn``, a job runs in a thread without its time limit if no child can enforce it."""
    start_method: Literal["fork", "forkserver", "spawn"] | None = None
    """How child processes start. ``None``: ``spawn``, with which each imports the app itself. With
    the other two, children share the connections that the import has opened."""
    max_jobs_per_child: int | None = None
    """Replace a child of the processes pool after this many jobs."""
    max_memory_per_child: OptionalBytes = initially(None)
    """Replace a child whose resident memory exceeds this many bytes after a job."""
    autoscale: tuple[int, int] | None = None
    """Minimum and maximum slots of the processes pool, which scales with the load."""
    prefetch: int | None = None
    """The maximum number of deliveries a worker holds. ``None``: adaptive, from its slot count up
    to 256."""
    poll_interval: OptionalSeconds = initially(None)
    """How often an idle worker checks for jobs without being woken by the store. ``None``: only
    during maintenance."""
    max_poll_interval: OptionalSeconds = initially(None)
    """An upper bound for ``poll_interval``, and its default."""
    lease: Seconds = initially(60.0)
    """How long a job stays with an unresponsive worker before another can reclaim it."""
    heartbeat_interval: Seconds = initially(10.0)
    shutdown_timeout: Seconds = initially(30.0)
    """How long a stopping worker waits for running jobs."""
    task_timeout: OptionalSeconds = initially(None)
    """The ``timeout`` of tasks that set none."""
    task_hard_timeout: OptionalSeconds = initially(None)
    """The ``hard_timeout`` of tasks that set none."""
    retry_hard_timeouts: bool = True
    """Whether a task's retry policy applies to a job that was killed at its ``hard_timeout``."""
    redeliver_on_crash: bool = True
    """Whether a job runs again after its child process died, up to ``max_deliveries``. Otherwise it
    fails with `WorkerLost`. A task can override this. It does not apply to a lost worker."""
    times_from_ready: bool = False
    """In a workflow, an ``eta`` or ``expires`` in seconds counts from when the job's dependencies
    have finished, not from when the workflow was submitted."""
    wait_for_store: bool = False
    """``taskmq worker`` and ``taskmq beat`` wait for an unavailable store at start-up, instead of
    exiting."""
    ignore_repeated_sigterm: bool = False
    """A stopping ``taskmq worker`` keeps waiting for its jobs after a second SIGTERM. SIGINT and
    SIGQUIT still end the wait."""
    store_results: bool = True
    """Whether to store return values; the state is always stored. A task can override this."""
    result_ttl: DefaultedSeconds = initially(DAY)
    """How long a finished job and its result are kept. With 0, a success is deleted at once.
    ``None`` means the default: results always expire."""
    key_ttl: Seconds = initially(DAY)
    """How long an idempotency key is remembered."""
    dedup_ttl: Seconds = initially(DAY)
    """How long after a success other jobs with its ``dedup`` key are skipped."""
    park_ttl: Seconds = initially(86_400.0)
    """How long a job that no worker could run stays parked before it becomes a dead letter."""
    dead_letter_ttl: OptionalSeconds = initially(None)
    """How long after its failure workers delete a dead letter. ``None``: never."""
    max_dead_letters: int | None = None
    """How many dead letters workers keep; they delete the oldest jobs first. ``None``: all."""
    serializer: Literal["msgspec", "json", "typed"] = "msgspec"
    """``json`` reads with the standard library. With ``typed``, values without annotations arrive
    much as in Celery: dict keys become text, and enums their values."""
    id_format: Literal["ulid", "uuid"] = "ulid"
    """The format of new job ids. ``uuid`` is version 7, so both sort by creation time."""
    publish_timeout: Seconds = initially(5.0)
    """How long a store may take to accept jobs before `TransportUnavailable` is raised."""
    spool: str | None = None
    """Path of a file that keeps jobs while the store cannot be reached (see ``taskmq spool``)."""
    outbox: str | None = None
    """URL of the application's PostgreSQL or SQLite database. Jobs submitted with ``connection=``
    are written there, and workers relay them to the store."""
    max_message_bytes: Bytes = initially(256 * 1024)
    max_result_bytes: Bytes = initially(64 * 1024 * 1024)
    """A job with a larger result becomes a dead letter, unless results are offloaded."""
    max_output_bytes: Bytes = initially(16 * 1024 * 1024)
    """The most that one job may emit, over all its runs."""
    payload_store: str | None = None
    """URL of the store for large arguments and results: ``file:///path`` or an fsspec URL."""
    offload_above: OptionalBytes = initially(None)
    """Offload arguments and results larger than this many bytes. ``None``: never offload, but still
    read offloaded payloads."""
    timezone: str = DEFAULT_TIMEZONE
    """The zone of cron schedules without ``tz=``, and of displayed times. Under Django, the default
    is ``TIME_ZONE``."""
    log_format: Literal["json", "pretty"] = "pretty"
    events: str = "none"
    """Where to send events, in addition to the app's sinks: ``none``, ``stdout`` or ``stderr``
    (JSON lines), ``otel`` (OpenTelemetry spans), or ``plugin:NAME``."""
    metrics: str | int | None = None
    """``[HOST:]PORT`` on which a worker serves Prometheus metrics. The default host is loopback."""
    eager: bool = False
    """Run jobs in the calling thread when they are submitted. For tests of task logic."""
    eager_propagates: bool = False
    """In eager mode, submitting a job raises the exception that it fails with."""
    eager_nested: bool = False
    restart_after_steps: bool = False
    """In eager mode, a job that a task submits runs at once, not after that task."""
    history: bool = True
    """Workers store outcomes and timings by task, for the dashboard and ``taskmq stats``."""
    job_logs: bool = False
    """Workers store what each job logs, for the dashboard and ``taskmq inspect``."""
    job_log_bytes: Bytes = initially(64 * 1024)
    """The size of one job's log. The oldest lines are dropped."""
    drain_celery: bool = False
    """Workers also run the Celery messages and canvases that wait in the same Redis or
    RabbitMQ, through taskmq's ``celery`` package. For the time after an app was converted."""
    celery_result_backend: str | None = None
    """With ``drain_celery``: the ``result_backend`` that those messages expect."""
    celery_beat_file: str = "celerybeat-schedule"
    """With ``drain_celery``: the file of Celery's beat. Schedules continue from its last runs."""
    plugins: tuple[str, ...] = ()
    """Modules with plugins that are loaded with the app (`taskmq.plugins`)."""
    require: tuple[str, ...] = ()
    """Capabilities that the store must have (`taskmq.transport.Capabilities`), such as
    ``("durable", "shared")``. If one is missing, workers do not start and submits fail."""
    idle_interval: OptionalSeconds = initially(None)
    """How often a worker that has no job and is not woken runs maintenance, sends its heartbeat and
    reads the registry. ``None``: as often as a busy one, with maintenance every 10 seconds."""
    redact: str | None = None
    """``module:function`` that filters job data before the dashboard or a command shows it."""
    async_connections: int | None = None
    """Connections to each Django database that a process's async jobs share. ``None``: 20, and more
    while all are held for long."""
    keep_arguments: Bytes = initially(0)
    """Keep up to this many bytes of a succeeded job's arguments, for the dashboard and ``taskmq
    jobs``."""
    secret_names: tuple[str, ...] = field(default=(), repr=False)
    """Further parameter names whose values are masked wherever jobs are shown."""
    retry_policies: Mapping[str, Retry] = field(default_factory=dict)
    """Retry policies by name, for ``@app.task(retry="name")``. One named ``default`` replaces
    ``Retry()`` as the meaning of ``retry="default"``."""
    encryption_keys: Keys = initially(field(default=(), repr=False))
    """Fernet keys for the arguments, results, errors and other values of jobs. The first encrypts,
    and all decrypt. Needs the extra ``encryption``."""
    priority_aging: OptionalSeconds = initially(None)
    """A ready job gains one priority level for each such interval that it has waited. ``None``:
    priorities are strict."""

    def __post_init__(self) -> None:
        if self.transport == "" or (self.eager and self.transport is None):
            url = variable_value(os.environ, "TASKMQ_TRANSPORT") or ""
            _store_url("TASKMQ_TRANSPORT", url)
            object.__setattr__(self, "transport", url)
        if is_transport(self.transport):
            object.__setattr__(self, "transport", GivenTransport.of(self.transport))
        given_ttl: object = self.result_ttl
        if given_ttl is None and self.result is None:
            object.__setattr__(self, "result_ttl", DAY)
        _convert_and_check(self, _CHECKS)
        object.__setattr__(self, "encryption_keys", tuple(map(_key_text, self.encryption_keys)))
        if self.encryption_keys and self.drain_celery:
            raise ConfigError(
                "encryption_keys cannot encrypt Celery messages: once none is left, turn "
                "drain_celery off (taskmq_drain_celery = False in a converted app)"
            )
        if self.result is not None and normalized(self.result) != normalized(self.transport):
            raise ConfigError(
                f"results are stored with their jobs, in one atomic step: remove result= and set "
                f"transport={_shown(self.result)} to keep both there. store_results=False keeps "
                "no results, and payload_store moves large ones elsewhere"
            )
        if self.heartbeat_interval > self.lease:
            raise ConfigError(
                f"heartbeat_interval ({self.heartbeat_interval:g} s) must not exceed lease "
                f"({self.lease:g} s): a worker that heartbeats less often looks dead"
            )

        if self.offload_above is not None and self.offload_above > self.max_message_bytes:
            raise ConfigError(
                f"offload_above ({self.offload_above:,} bytes) must not exceed max_message_bytes "
                f"({self.max_message_bytes:,}): jobs between the two sizes would be rejected"
            )

    def __repr__(self) -> str:
        shown = (each.name for each in dataclasses.fields(self) if each.repr)
        values = {name: getattr(self, name) for name in shown}
        values |= {name: without_passwords(values[name]) for name in URLS if values[name]}
        return f"Config({', '.join(f'{name}={value!r}' for name, value in values.items())})"

    @classmethod
    def environment_variables(cls) -> dict[str, str]:
        """Every environment variable that is read, and the field that it sets."""
        return {
            f"{PREFIX}{f.name.upper()}": f.name
            for f in dataclasses.fields(cls)
            if f.name not in ("queues", "retry_policies")
        }

    @classmethod
    def from_env(cls, environ: Mapping[str, str] | None = None, **explicit: Any) -> Config:
        """Build a config from ``explicit``, then the environment, then the defaults.

        Raises `ConfigError`, also for an unknown ``TASKMQ_…`` variable, which is probably a typo.

        >>> Config.from_env({"TASKMQ_CONCURRENCY": "8"}).concurrency
        8
        """
        environ = os.environ if environ is None else environ
        _check_variable_names(environ, cls.environment_variables())
        hints = {f.name: str(f.type) for f in dataclasses.fields(cls)}
        values = {}
        for variable, name in cls.environment_variables().items():
            if name not in explicit and (given := variable_value(environ, variable)):
                values[name] = _parse(variable, name, given, hints[name])
                optional(_CHECKS[name])(variable, values[name])
        return cls(**{**values, **explicit})

    def validate(self) -> None:
        """Check the settings again; creating them has already done so. Raises `ConfigError`."""
        self.__post_init__()

    @property
    def idle_poll(self) -> float | None:
        """The seconds between an idle worker's checks for jobs, if either setting asks for any."""
        return min(filter(None, (self.poll_interval, self.max_poll_interval)), default=None)

    def replace(self, **changes: Any) -> Config:
        """A copy with ``changes``, checked again."""
        known = {f.name: getattr(self, f.name) for f in dataclasses.fields(self)}
        return Config(**{**known, **changes})

    @property
    def names_pool(self) -> bool:
        """Whether ``pool`` was set. If not, a worker runs each job where it has to."""
        return self.pool is not DEFAULT_POOL

    def with_default_timezone(self, zone: str) -> Config:
        """This config in the time zone ``zone``, unless it names one."""
        return self.replace(timezone=zone) if self.timezone is DEFAULT_TIMEZONE else self

    def weight(self, queue: str) -> int:
        """The weight of ``queue``; 1 if it is not declared."""
        declared = self.queues.get(queue)
        return declared.weight if declared else 1


def _check_variable_names(environ: Mapping[str, str], known: Mapping[str, str]) -> None:
    for name in environ:
        if not name.startswith(PREFIX) or name in known or not variable_value(environ, name):
            continue
        if not NOT_SETTINGS.fullmatch(name.removeprefix(PREFIX)):
            hint = advice("setting", name.removeprefix(PREFIX)) or nearest(name, known)
            raise ConfigError(f"environment variable {name} is not a taskmq setting{hint}")


def _convert_and_check(config: object, checks: Mapping[str, Check], owner: str = "") -> None:
    for name, check in checks.items():
        value = _in_base_units(owner + name, name, getattr(config, name))
        check(owner + name, value)
        object.__setattr__(config, name, value)


def _in_base_units(label: str, name: str, value: Any) -> object:
    """The value of the field ``name`` in seconds or bytes, if it is a duration or a size."""
    if name in DURATIONS:
        return to_seconds(label, value)
    if not isinstance(value, str) or name not in SIZES:
        return value
    try:
        return parse_size(value)
    except ValueError:
        raise ConfigError(f"{label} must be {SIZE_EXAMPLE}, got {value!r}") from None


def _zone_name(text: str) -> str:
    """The name of a time zone in the letter case of the database, if it has that zone."""
    if text.upper() == "UTC":
        return "UTC"
    import zoneinfo  # imported lazily, as in `_zone`

    try:
        return zoneinfo.ZoneInfo(text).key
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        names = zoneinfo.available_timezones()
        return next((name for name in names if name.lower() == text.lower()), text)


def _parse(variable: str, name: str, text: str, hint: str) -> Any:
    """A value from the text of an environment variable, by the field's annotation."""
    if name in CHOICES:
        kind, colon, plugin = text.partition(":")
        text = kind.lower() + colon + plugin
    if name == "timezone":
        return _zone_name(text)
    if hint.startswith(("int | None", "Optional", "Defaulted")) and text.strip().lower() == "none":
        return None
    try:
        if hint == "bool":
            return BOOLEANS[text.strip().lower()]
        if hint.startswith(("tuple[str", "Sequence[str", "Keys")):
            return tuple(part.strip() for part in text.split(",") if part.strip())
        if hint.startswith("tuple"):
            return tuple(int(part) for part in text.split(","))
        if hint.startswith("int"):
            return int(text)
    except (KeyError, ValueError):
        wanted = {"boo": "true or false", "tup": "two numbers such as 2,8", "int": "a whole number"}
        raise ConfigError(f"{variable} must be {wanted[hint[:3]]}, got {text!r}") from None
    return _in_base_units(variable, name, text)


def _queues(name: str, value: object) -> None:
    if not isinstance(value, Mapping):
        raise ConfigError(f"{name} must be a dict of queue name -> QueueConfig, got {value!r}")
    for queue, declared in value.items():
        name_of(f"{name}: a queue", queue)
        if not isinstance(declared, QueueConfig):
            raise ConfigError(f"{name}[{queue!r}] must be a QueueConfig, got {declared!r}")


def _retry_policies(name: str, value: object) -> None:
    if not isinstance(value, Mapping):
        raise ConfigError(f"{name} must be a dict of name -> Retry, got {value!r}")
    for key, policy in value.items():
        name_of(f"{name}: a key", key)
        if not isinstance(policy, Retry):
            raise ConfigError(f"{name}[{key!r}] must be a Retry, got {policy!r}")


def _weights(name: str, value: object) -> None:
    if not isinstance(value, Mapping):
        raise ConfigError(f"{name} must be a dict of key -> weight, got {value!r}")
    for key, weight in value.items():
        text(f"{name}: a key", key)
        if number(f"{name}[{key!r}]", weight) <= 0:
            raise ConfigError(f"{name}[{key!r}] must be > 0, got {weight!r}")


def _autoscale(name: str, value: object) -> None:
    if not isinstance(value, tuple) or len(value) != 2:
        raise ConfigError(f"{name} must be (minimum, maximum) slots, got {value!r}")
    minimum, maximum = value
    count(f"{name}: minimum", minimum)
    count(f"{name}: maximum", maximum)
    if minimum > maximum:
        raise ConfigError(f"{name}: minimum ({minimum}) must not exceed maximum ({maximum})")


def _built_in_or_plugin(*choices: str) -> Check:
    built_in = one_of(*choices, "plugin:NAME")

    def check(name: str, value: object) -> None:
        if not isinstance(value, str) or not value.startswith("plugin:") or value == "plugin:":
            built_in(name, value)

    return check


def _pool(name: str, value: object) -> None:
    if hint := advice("pool", str(value)):
        raise ConfigError(f"{name} cannot be {value!r}{hint}")
    _built_in_or_plugin(*get_args(PoolName))(name, value)


def _names(name: str, value: object) -> None:
    if not isinstance(value, tuple):
        raise ConfigError(f"{name} must be a tuple of names, got {value!r}")
    for each in value:
        name_of(name, each)


def _key_text(key: object) -> str:
    return key.decode(errors="replace") if isinstance(key, bytes) else str(key)


def _encryption_keys(name: str, value: object) -> None:
    """The messages never quote a key."""
    if not isinstance(value, (list, tuple)):
        raise ConfigError(f"{name} must be a list of keys, got a {type(value).__name__}")
    for position, key in enumerate(value):
        if not re.fullmatch(r"[A-Za-z0-9_+/-]{43}=", _key_text(key)):
            raise ConfigError(
                f"{name}[{position}] must be 32 bytes in URL-safe base64: make a key with "
                "cryptography.fernet.Fernet.generate_key()"
            )


def _size_or_zero(name: str, value: object) -> None:
    if isinstance(value, bool) or not isinstance(value, int) or number(name, value) < 0:
        raise ConfigError(f"{name} must be {SIZE_EXAMPLE}, or 0, got {value!r}")


def _capabilities(name: str, value: object) -> None:
    if not isinstance(value, tuple):
        raise ConfigError(f"{name} must be a tuple of capabilities, got {value!r}")
    for each in value:
        one_of(*CAPABILITIES)(name, each)


def _shown(url: object) -> str:
    return repr(without_passwords(url)) if isinstance(url, str) else f"a {type(url).__name__}"


def _url(name: str, value: object) -> None:
    if not isinstance(value, str) or "://" not in value:
        raise ConfigError(
            f"{name} must be a URL such as memory:// or sqlite:///jobs.db, got {_shown(value)}"
        )


def _store_url(name: str, value: object) -> None:
    if value != "":
        _url(name, value)


def _payload_url(name: str, value: object) -> None:
    if not isinstance(value, str) or not value.partition("://")[2]:
        raise ConfigError(
            f"{name} must be a URL such as file:///var/lib/payloads or s3://bucket, "
            f"got {_shown(value)}"
        )


def _outbox_url(name: str, value: object) -> None:
    scheme, _, rest = normalized(value).partition("://") if isinstance(value, str) else ("", "", "")
    is_file = scheme == "sqlite" and rest.partition("?")[0].strip("/") not in ("", ":memory:")
    if not is_file and scheme not in ("postgresql", "postgres"):
        raise ConfigError(
            f"{name} must be the URL of your application's database, such as "
            f"postgresql://host/shop or sqlite:///shop.db, got {_shown(value)}"
        )


def _address(name: str, value: object) -> None:
    parse_address(name, value)


def _zone(name: str, value: object) -> None:
    if value == "UTC":
        return  # known without a time zone database, which slim containers lack
    import zoneinfo  # imported lazily: it costs half a MiB, and most configs use UTC

    try:
        zoneinfo.ZoneInfo(str(value))
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        raise ConfigError(f"{name}: no time zone {value!r} on this machine") from None


_QUEUE_CHECKS: dict[str, Check] = {
    "weight": count,
    "rate_limit": optional(check_rate),
    "rate_scope": one_of(*get_args(RateScope)),
    "capacity": optional(count),
    "overflow": one_of("reject", "block", "drop_oldest"),
    "block_timeout": not_negative,
    "max_running": optional(count),
    "fair_weights": _weights,
}

_CHECKS: dict[str, Check] = {
    "transport": _store_url,
    "result": optional(_url),
    "default_queue": name_of,
    "queues": _queues,
    "concurrency": count,
    "pool": _pool,
    "event_loop": one_of("asyncio", "uvloop"),
    "unsupported_limits": one_of("refuse", "warn"),
    "start_method": optional(one_of("fork", "forkserver", "spawn")),
    "thread_limit": optional(count),
    "max_jobs_per_child": optional(count),
    "max_memory_per_child": optional(count),
    "autoscale": optional(_autoscale),
    "prefetch": optional(count),
    "async_connections": optional(count),
    "poll_interval": optional(positive),
    "max_poll_interval": optional(positive),
    "idle_interval": optional(positive),
    "priority_aging": optional(positive),
    "lease": positive,
    "heartbeat_interval": positive,
    "shutdown_timeout": not_negative,
    "task_timeout": optional(positive),
    "task_hard_timeout": optional(positive),
    "retry_hard_timeouts": boolean,
    "redeliver_on_crash": boolean,
    "times_from_ready": boolean,
    "wait_for_store": boolean,
    "ignore_repeated_sigterm": boolean,
    "store_results": boolean,
    "result_ttl": not_negative,
    "key_ttl": positive,
    "dedup_ttl": positive,
    "park_ttl": positive,
    "dead_letter_ttl": optional(positive),
    "max_dead_letters": optional(count),
    "serializer": one_of("msgspec", "json", "typed"),
    "id_format": one_of("ulid", "uuid"),
    "publish_timeout": positive,
    "spool": optional(name_of),
    "outbox": optional(_outbox_url),
    "max_message_bytes": count,
    "max_output_bytes": count,
    "max_result_bytes": count,
    "redact": optional(text),
    "payload_store": optional(_payload_url),
    "offload_above": optional(count),
    "timezone": _zone,
    "log_format": one_of("json", "pretty"),
    "events": _built_in_or_plugin("none", "null", "stdout", "stderr", "otel"),
    "metrics": optional(_address),
    "eager": boolean,
    "eager_propagates": boolean,
    "eager_nested": boolean,
    "restart_after_steps": boolean,
    "history": boolean,
    "job_logs": boolean,
    "job_log_bytes": count,
    "drain_celery": boolean,
    "celery_result_backend": optional(name_of),
    "celery_beat_file": text,
    "keep_arguments": _size_or_zero,
    "secret_names": _names,
    "encryption_keys": _encryption_keys,
    "retry_policies": _retry_policies,
    "plugins": _names,
    "require": _capabilities,
}
