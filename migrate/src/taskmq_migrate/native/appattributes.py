"""The attribute names of both app classes. Any other name on an app is the project's own."""

__all__ = ["OF_APPS", "OF_CELERY_APP"]

OF_CELERY_APP = frozenset(
    """
    AsyncResult Beat GroupResult IS_WINDOWS IS_macOS Pickler ResultSet SYSTEM Task WorkController
    Worker _load_config _tasks add_defaults add_periodic_task amqp amqp_cls annotations asend_task
    autodiscover_tasks autofinalize backend backend_cls broker_connection bugreport builtin_fixups
    clock close conf config_from_cmdline config_from_envvar config_from_object configured connection
    connection_for_read connection_for_write connection_or_acquire control control_cls
    create_task_cls current_task current_worker_task default_connection default_producer either
    engine events events_cls finalize finalized fixups gen_task_name loader loader_cls log log_cls
    main namespace now oid on_after_configure on_after_finalize on_after_fork on_configure on_init
    pool prepare_config producer_or_acquire producer_pool register_task registry_cls select_queues
    send_task set_as_current set_current set_default setup_security signature start steps
    strict_typing subclass_with_self task task_cls tasks thread_oid timezone type_checker
    use_fast_trace_task user_options uses_utc_timezone worker_main
    """.split()  # noqa: SIM905  # one name a line would be hard to scan
)
OF_APPS = OF_CELERY_APP | frozenset(
    """
    _app _base _conf _runtime _set_up _setup add_codec add_hook add_middleware add_sink arguments_of
    asubmit asubmit_many call capabilities celery_messages check_connection codecs config current
    dead_letters default_worker_queues discover include is_atomic load load_plugins outbox pause
    paused plugins purge queue_length queues register register_codec result resume revoke
    revoke_jobs revoked routing schedule schedules send_to_worker spool submit submit_many transport
    ajobs jobs workers wrap_transport
    """.split()  # noqa: SIM905  # one name a line would be hard to scan
)
