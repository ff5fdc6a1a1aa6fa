"""Run each line of standard input as code in the project's namespace, and reply with its value."""

import ast
import json
import sys
import traceback

replies, sys.stdout = sys.stdout, sys.stderr
names = {}
for line in sys.stdin:
    try:
        names = names or dict(vars(__import__("proj")))
        tree = ast.parse(json.loads(line))
        last = tree.body.pop().value if isinstance(tree.body[-1], ast.Expr) else None
        exec(compile(tree, "<client>", "exec"), names)  # noqa: S102  # the test's own code
        value = last and eval(compile(ast.Expression(last), "<client>", "eval"), names)  # noqa: S307
        reply = json.dumps({"value": value}, default=repr)
    except Exception as error:
        reply = json.dumps({"error": [type(error).__name__, traceback.format_exc()]})
    print(reply, file=replies, flush=True)
