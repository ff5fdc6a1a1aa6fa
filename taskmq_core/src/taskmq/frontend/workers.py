"""Run and interrupt a worker."""

from taskmq.execution.interruption import UNWIND_GRACE
from taskmq.pools.forking import flush_standard_streams
from taskmq.pools.thread_interrupts import WAKE_SIGNALS, interrupt_threads
from taskmq.worker import Health, Worker, WorkerReport
