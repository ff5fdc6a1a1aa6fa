"""The attribute names of both app classes. Any other name on an app is the project's own."""

__all__ = ["OF_APPS"]

OF_APPS = frozenset(
    """
    AsyncResult Beat GroupResult IS_WINDOWS IS_macOS Pickler ResultSet SYSTEM Task WorkController
    Worker _app _base _conf _configure _converts_plain_arguments _front_end
    _kills_after_sigterm _load_config
    _masked _masks_logs _open _refresh_settings _report_endings _reuses_revoked_ids _set_up _setup
    _tasks _waits_out_outages add_codec add_defaults add_hook add_middleware add_periodic_task
    add_signal add_sink amqp amqp_cls annotations arguments_of asubmit asubmit_many
    autodiscover_tasks autofinalize awaits_sentry backend backend_cls before_submit
    broker_connection bugreport builtin_fixups call capabilities celery_messages check_connection
    check_needs child_call child_error child_factory child_index child_result_type
    child_start_timeout clock close codecs conf config config_from_cmdline config_from_envvar
    config_from_object configured connection connection_for_read connection_for_write
    connection_or_acquire control control_cls create_task_cls current current_task
    current_worker_task dead_letters default_connection default_producer default_store
    default_worker_queues deny_transport detect_sentry discover display_timezone eager_result_codec
    either emitter engine events events_cls explains_mistakes failure_of fetch finalize finalized
    fixups foreign foreign_task gen_task_name handle_from handle_state hard_limit_grace has_finished
    hooks host_loop implicit_connection include interrupts_coroutines is_atomic is_eager job_store
    keep_outcome kills_jobs_without_lease load load_plugins loader loader_cls log log_cls main
    middleware namespace new_id now offload oid on_after_configure on_after_finalize on_after_fork
    on_configure on_init open_journal outbox overlaps_children pause paused plugins pool
    prepare_children prepare_config prepared producer_or_acquire producer_pool purge queue_length
    queues reads_settings_later recover_outcome register register_codec register_task registry_cls
    result result_watcher resume revoke revoke_jobs revoked routing run_eagerly save_progress
    schedule schedule_sources schedules seal seal_envelope seal_many select_queues send_task
    send_to_worker set_as_current set_current set_default setup_security signal_transaction
    signature soft_limit_error spool start steps store_name strict_typing subclass_with_self submit
    submit_many survives_fork_server task task_cls tasks termination_signal thread_oid timezone
    transport type_checker use_fast_trace_task user_options uses_utc_timezone worker_main workers
    wrap_transport write_events
    """.split()  # noqa: SIM905  # one name a line would be hard to scan
)
