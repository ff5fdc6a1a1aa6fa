"""Observe the application's database transactions, so that steps and signals can follow them.

`taskmq.transactions.watch` is the entry point. The module of a library is imported only if the
program has imported that library.
"""
