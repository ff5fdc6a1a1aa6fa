"""A job's durable steps, their transactions, and signals."""

from taskmq.client.signals import send_signal
from taskmq.steps.journal import Journal
from taskmq.steps.values import encode_value, within_limit
from taskmq.transactions.base import Transaction
from taskmq.transactions.watch import atomic_block
