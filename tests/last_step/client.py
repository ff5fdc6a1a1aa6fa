"""Call the functions of the project's ``jobs`` that standard input names, and print the values."""

import json
import sys
import traceback

replies, sys.stdout = sys.stdout, sys.stderr
for line in sys.stdin:
    name, arguments = json.loads(line)
    try:
        reply = {"value": getattr(__import__("jobs"), name)(*arguments)}
    except Exception:
        reply = {"error": traceback.format_exc()}
    print(json.dumps(reply, default=repr), file=replies, flush=True)
