"""Keep the secrets of jobs out of everything that leaves the process.

`redaction.Redaction` finds one job's secrets, and `secrets.Secrets.mask` removes them from text.
Logs, events, traces and Sentry reach both through `output.mask`.
"""
