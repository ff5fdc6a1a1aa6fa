"""How many cases of an expensive test CI runs. `tests/pairs.py` chooses them.

A number is for each test of the file. List a test only if its cases check one behaviour: do not
limit one whose cases are different ways to lose a task, or the stored data of different releases.
"""

LIMITS = {
    # Further stores, pools, brokers and drivers.
    "differential/conversion/test_recorded.py": 1,
    "differential/outside/test_recorded_view.py": {
        "test_the_outside_view_matches_the_celery_recording": 2,
    },
    "end_to_end/test_first_calls.py": 1,
    "end_to_end/test_start_method.py": 2,
    "engine/client/outbox/test_async_connections.py": 2,
    "engine/combinations/test_arrivals.py": 30,
    "engine/integrations/asgi/test_teardown.py": 1,
    "engine/integrations/django/test_atomic.py": {
        "test_atomic_works_with_a_sqlite_store": 1,
    },
    "engine/integrations/django/test_steps.py": 1,
    "engine/integrations/test_sentry.py": 1,
    "engine/steps/test_plain_connections.py": 3,
    "engine/transports/encryption/test_key_rotation.py": 2,
    "engine/transports/encryption/test_missing_key.py": 2,
    "engine/transports/encryption/test_stored_bytes.py": {
        "test_no_marker_is_stored": 3,
        "test_the_search_finds_every_marker_without_keys": 1,
    },
    "engine/transports/redis/test_demotion.py": 1,
    "engine/transports/redis/test_maxmemory.py": 1,
    "engine/transports/redis/test_min_replicas.py": 1,
    "engine/transports/redis/test_replica_wait.py": 1,
    "engine/transports/redis/test_watch_lock.py": 1,
    "engine/transports/test_clock_differences.py": 4,
    "engine/transports/test_fail_fast.py": 3,
    "engine/transports/test_storage.py": 2,
    "engine/workflow/test_retry.py": {
        "test_retry_after_days_finishes_the_workflow": 8,
        "test_retry_is_refused_if_a_later_job_is_gone": 4,
    },
    "faults/test_promises.py": {
        "test_another_local_worker_gets_a_killed_workers_job_at_once": 2,
    },
    "faults/test_worker_resources.py": 1,
    "inventory/test_worker_life.py": 4,
    "property/test_simulation_limits.py": 2,
    "property/test_simulation_order.py": 2,
    "property/test_workflow_dags.py": 1,
    "shim/broker/test_dashboard_actions.py": 1,
    "shim/broker/test_rabbitmq.py": {
        "test_eta_tasks_do_not_use_up_the_prefetch_limit": 1,
    },
    "shim/broker/test_rabbitmq_outages.py": {
        "test_a_green_worker_reconnects": 1,
    },
    "shim/broker/test_rabbitmq_timeouts.py": {
        "test_a_copy_counts_against_the_prefetch_limit": 1,
        "test_a_paused_consumer_resumes_after_its_long_task": 1,
    },
    "shim/broker/test_redis_without_lua.py": {
        "test_a_program_runs_unchanged": 1,
    },
    "shim/events/test_order.py": 1,
    "shim/execution/test_history.py": 1,
    "shim/execution/test_kept_outcomes.py": 1,
    "shim/messages/test_chord_expiry.py": 1,
    "shim/messages/test_message_canvases.py": 2,
    "shim/messages/test_message_crashes.py": 1,
    "shim/pools/test_task_process.py": {
        "test_a_green_pool_handles_limits_and_terminate": 2,
        "test_a_task_limits_its_runs_after_a_killed_child": 1,
    },
    "shim/redis_wire/test_fleet.py": 1,
    "shim/redis_wire/test_hosted_servers.py": 2,
    "shim/redis_wire/test_publish_outages.py": 2,
    "shim/redis_wire/test_sentinels.py": {
        "test_a_resumed_group_pushes_each_task_once": 2,
    },
    "shim/redis_wire/test_shutdown_in_outage.py": 2,
    "shim/redis_wire/test_worker.py": 1,
    "shim/steps/test_workers.py": 1,
    "shim/worker/test_supervision.py": 2,
    "shim/worker/test_unwinding.py": {
        "test_a_cold_shutdown_unwinds_a_task_and_returns_it": 4,
    },
    "upgrade/test_postgres_functions.py": {
        "test_an_older_schema_is_refused_until_it_is_migrated": 2,
    },
    # Further examples and spellings of an option, an error message or a conversion.
    "engine/cli/test_missing_drivers.py": 4,
    "engine/transports/postgres/test_pool.py": {
        "test_a_call_in_a_job_outlasts_a_full_server": 3,
    },
    "engine/transports/test_server_settings.py": 2,
    "inventory/test_daemons.py": 3,
    "inventory/test_pool_settings.py": 1,
    "inventory/test_variables.py": 1,
    "inventory/test_worker_settings.py": 1,
    "migrate/test_brokers.py": 3,
    "migrate/test_celery_release.py": 4,
    "migrate/test_file_by_file.py": 1,
    "migrate/test_finish.py": 3,
    "migrate/test_kept_options.py": 4,
    "migrate/test_own_decorators.py": 3,
    "migrate/test_projects.py": {
        "test_a_project_passes_its_tests_on_the_engine": 2,
        "test_a_project_passes_its_tests_on_the_shim": 1,
    },
    "migrate/test_task_uses.py": 3,
    "shim/broker/test_dashboard_events.py": 2,
    "shim/control/test_orders.py": 3,
    "shim/integrations/test_addon_expectations.py": 2,
    "shim/redis_wire/test_footprint.py": 1,
    "shim/redis_wire/test_url_options.py": 4,
    # Self-tests of the test tools, and further sizes.
    "bench/test_bench.py": {
        "test_memory_stays_flat": 1,
    },
    "bench/test_shapes.py": 3,
    "property/test_simulation_planted.py": 4,
}


SAMPLED = (
    # Parts whose faults are loud, and lose no task.
    *("api/", "bench/", "differential/", "examples/", "install/", "inventory/", "migrate/"),
    *("engine/cli/", "engine/integrations/", "engine/web/", "property/test_simulation_planted.py"),
    *("shim/app/", "shim/canvas/", "shim/cli/", "shim/combinations/", "shim/contrib/"),
    *("shim/control/", "shim/events/", "shim/integrations/", "shim/native/", "shim/pools/"),
    *("shim/releases/", "shim/worker/", "shim/broker/test_dashboard_"),
    *("shim/redis_wire/test_footprint.py", "shim/redis_wire/test_url_options.py"),
)
"""CI runs one in `SAMPLE_EVERY` of the system tests in each file whose path starts like this."""
SAMPLE_EVERY = 6
NOT_SAMPLED = (
    # They guard tasks or access.
    "engine/integrations/django/test_atomic.py",
    "engine/integrations/django/test_steps.py",
    "engine/web/test_http.py",
    "examples/test_interruptions.py",
    "examples/test_readmes.py",
    "examples/test_repeated_kills.py",
    "inventory/test_acknowledgement_settings.py",
    "inventory/test_retry_on_worker_lost.py",
    "shim/pools/test_prefork_supervision.py",
    "shim/worker/test_stop.py",
    # They guard against a wrong conversion, and are too long for `make test`.
    "migrate/test_app_factories.py",
    "migrate/test_brokers.py",
    "migrate/test_kept_options.py",
    "migrate/test_own_decorators.py",
    "migrate/test_plan.py",
    "migrate/test_signals.py",
    "migrate/test_task_uses.py",
    "migrate/test_unusual_files.py",
)


def is_sampled(file):
    return file.startswith(SAMPLED) and file not in NOT_SAMPLED


def limit_of(file, test):
    """``None`` if there is none. ``file`` is relative to this folder."""
    limit = LIMITS.get(file)
    return limit.get(test) if isinstance(limit, dict) else limit
