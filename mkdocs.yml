site_name: taskmq
site_dir: build/site
strict: true
theme:
  name: material
  font: false
  features: [content.code.copy, navigation.footer]
markdown_extensions: [tables, toc, pymdownx.superfences]
validation:
  anchors: warn
  omitted_files: warn
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [taskmq_core/src]
          options:
            inherited_members: true
            show_source: false
            show_root_heading: true
            show_signature_annotations: true
nav:
  - README.md
  - Getting started:
      - install.md
      - tutorial/first-steps.md
  - From Celery:
      - celery/getting-started.md
      - celery/swap.md
      - celery/differences.md
      - celery/beat.md
      - celery/brokers.md
      - celery/cloud-brokers.md
      - celery/canvas.md
      - celery/redis.md
      - celery/redis-cluster.md
      - celery/results.md
      - celery/settings.md
      - celery/worker.md
      - compatibility.md
  - Converting a repository:
      - migrate/README.md
      - migrate/coexistence.md
      - migrate/environments.md
      - migrate/verify.md
      - migrate/applications.md
      - migrate/rules.md
  - How-to guides:
      - howto/retry.md
      - howto/idempotency.md
      - howto/dead-letters.md
      - howto/schedules.md
      - howto/workflows.md
      - howto/streams.md
      - howto/async.md
      - howto/control.md
      - howto/dashboard.md
      - howto/dashboard-events.md
      - howto/history.md
      - howto/job-logs.md
      - howto/deploy.md
      - howto/django.md
      - howto/fastapi.md
      - howto/flask.md
      - howto/litestar.md
      - howto/pydantic.md
      - howto/transactions.md
      - howto/flow-control.md
      - howto/large-payloads.md
      - howto/logging-and-events.md
      - howto/metrics.md
      - howto/tracing.md
      - howto/middleware.md
      - howto/outages.md
      - howto/own-transport.md
      - howto/plugins.md
      - howto/progress.md
      - howto/routing.md
      - howto/testing-your-tasks.md
  - Reference:
      - reference/api.md
      - reference/config.md
      - reference/cli.md
      - reference/errors.md
      - reference/stores.md
      - reference/amqp.md
      - reference/envelope.md
      - reference/postgres.md
      - reference/redis.md
      - reference/sqlite.md
      - reference/python.md
      - states.md
      - glossary.md
  - Internals:
      - architecture.md
      - performance.md
      - explanation/pool-matrix.md
      - explanation/processes.md
      - explanation/promises.md
      - explanation/stream-guarantees.md
      - explanation/scaling.md
      - explanation/daylight-saving.md
      - explanation/schedules.md
      - explanation/simulation.md
      - explanation/worker.md
      - explanation/workflows.md
  - Decisions:
      - adr/0001-control-signals.md
      - adr/0002-results-live-in-the-store.md
      - adr/0003-lost-deliveries-have-their-own-ceiling.md
      - adr/0004-one-exchange.md
      - adr/0005-no-pending-state.md
      - adr/0006-postgres-functions.md
      - adr/0007-redis-one-slot.md
      - adr/0008-store-polling-recovers-lost-messages.md
      - adr/0009-result-backends-beside-the-record.md
      - adr/0010-default-state-store-for-rabbitmq.md
      - adr/0011-beat-tick-follows-celery-5-7.md
      - adr/0012-omitted-celery-internals.md
      - adr/0013-prefetch-ceiling-and-transient-messages.md
      - adr/0014-celerys-messages-in-celerys-queues.md
      - adr/0015-one-self-contained-celery-distribution.md
      - adr/0016-stepwise-canvases.md
      - adr/0017-native-tasks-in-a-celery-app.md
      - adr/0018-outbox.md
      - adr/0019-redis-streams.md
      - adr/0020-redis-without-lua.md
      - adr/0021-batched-result-writes.md
      - adr/0022-a-worker-restores-what-redis-loses.md
      - adr/0023-retries-go-behind.md
      - adr/0024-publish-receipts.md
      - adr/0025-shutdown-in-an-outage.md
      - adr/0026-rabbitmq-bookkeeping.md
      - adr/0027-fork-server-as-parent.md
      - adr/0028-django-celery-tables.md
      - adr/0030-celery-base-classes.md
      - adr/0031-dashboard-follows-events.md
