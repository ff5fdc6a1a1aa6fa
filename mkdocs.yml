site_name: taskmq
site_dir: build/site
strict: true
theme:
  name: material
  font: false
  features: [content.code.copy, navigation.footer]
extra_css: [site.css]
markdown_extensions:
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences
validation:
  anchors: warn
  omitted_files: warn
plugins:
  - meta # Reads docs/adr/.meta.yml.
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [taskmq_core/src]
          options:
            docstring_style: null
            extensions: [tools/griffe_extensions.py]
            filters: ["!."] # A member is shown only if its page lists it.
            group_by_category: false
            inherited_members: true
            line_length: 76
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_if_no_docstring: true
            show_overloads: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            show_symbol_type_heading: true
not_in_nav: |
  /adr/0*
nav:
  - README.md
  - Getting started:
      - install.md
      - tutorial/first-steps.md
      - recipes.md
      - windows.md
  - Writing tasks:
      - howto/tasks.md
      - howto/arguments.md
      - howto/retry.md
      - howto/later.md
      - howto/time-limits.md
      - howto/idempotency.md
      - howto/flow-control.md
      - howto/limits.md
      - howto/schedules.md
      - howto/workflows.md
      - howto/steps.md
      - howto/output.md
      - howto/async.md
      - howto/batches.md
      - howto/testing-your-tasks.md
  - Integrating:
      - howto/django.md
      - howto/fastapi.md
      - howto/frameworks.md
      - howto/model-service.md
      - howto/transactions.md
      - howto/streams.md
      - howto/other-languages.md
      - howto/middleware.md
      - howto/plugins.md
  - Operating:
      - howto/fleet.md
      - howto/deploy.md
      - howto/compose.md
      - howto/control.md
      - howto/dashboard.md
      - howto/monitoring.md
      - howto/logging-and-events.md
      - howto/secrets.md
      - howto/encryption.md
      - howto/outages.md
      - howto/backup.md
  - From Celery:
      - celery/getting-started.md
      - celery/differences.md
      - celery/swap.md
      - celery/releases.md
      - opt-ins.md
      - celery/settings.md
      - celery/worker.md
      - celery/beat.md
      - celery/brokers.md
      - celery/redis.md
      - celery/results.md
      - celery/canvas.md
      - celery/asyncio.md
      - celery/steps.md
      - celery/add-ons.md
      - compatibility.md
  - Converting a repository:
      - migrate/README.md
      - migrate/converted-app.md
      - migrate/environments.md
      - migrate/applications.md
  - Python API:
      - reference/api.md
      - reference/api/apps.md
      - reference/api/tasks.md
      - reference/api/submitting.md
      - reference/api/results.md
      - reference/api/context.md
      - reference/api/dead-letters.md
      - reference/api/schedules.md
      - reference/api/workflows.md
      - reference/api/streams.md
      - reference/api/workers.md
      - reference/api/middleware.md
      - reference/api/events.md
      - reference/api/errors.md
      - reference/api/testing.md
      - reference/api/integrations.md
      - reference/api/celery.md
      - reference/api/transports.md
  - Reference:
      - reference/config.md
      - reference/cli.md
      - reference/errors.md
      - reference/combinations.md
      - states.md
      - glossary.md
  - Stores:
      - reference/stores.md
      - reference/sqlite.md
      - reference/postgres.md
      - reference/redis.md
      - reference/amqp.md
      - reference/storage.md
      - reference/envelope.md
  - Background:
      - performance.md
      - explanation/promises.md
      - explanation/worker.md
      - explanation/pool-matrix.md
      - explanation/daylight-saving.md
      - explanation/simulation.md
      - architecture.md
      - adr/README.md
