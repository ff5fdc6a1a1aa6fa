"""Import every module of the given packages (by default, all of ours), and print their names.

Modules that need a library that is not installed are left out.
"""

import importlib.util
import sys
import traceback
from pathlib import Path

PACKAGES = ("taskmq", "taskmq_celery", "celery", "taskmq_migrate")


def modules(packages=PACKAGES):
    for package in packages:
        folder = Path(importlib.import_module(package).__file__).parent
        for path in sorted(folder.rglob("*.py")):
            parts = path.relative_to(folder.parent).with_suffix("").parts
            yield ".".join(parts).removesuffix(".__init__")


def lacks_library(error):
    while error is not None and not isinstance(error, ModuleNotFoundError):
        error = error.__cause__ or error.__context__
    ours = {*PACKAGES, *sys.stdlib_module_names}
    return error is not None and (error.name or "").partition(".")[0] not in ours


def set_up_django():
    import django
    from django.conf import settings

    apps = ["auth", "contenttypes", "admin"]
    settings.configure(
        INSTALLED_APPS=[*(f"django.contrib.{app}" for app in apps), *OUR_APPS],
        TASKMQ={"TRANSPORT": "memory://"},
    )
    django.setup()


OUR_APPS = ["taskmq.integrations.django", "taskmq.integrations.django.beat"]


def main():
    if importlib.util.find_spec("django"):
        set_up_django()
    failures = 0
    for name in modules(sys.argv[1:] or PACKAGES):
        try:
            importlib.import_module(name)
        except Exception as error:
            if not lacks_library(error):
                failures += 1
                print(f"cannot import {name}:", traceback.format_exc(limit=-2), file=sys.stderr)
        else:
            print(name)
    return failures


if __name__ == "__main__":
    sys.exit(main() > 0)
