"""The models of results. Import them after Django's setup."""

from taskmq.integrations.django.results.models import ChordCounter, GroupResult, TaskResult
