"""Bundle the ``celery`` package and installed extensions. The engine has a hook of its own."""

from PyInstaller.utils.hooks import collect_entry_point

from taskmq.frontend.pyinstaller import data_files, modules

hiddenimports = ["taskmq", *modules("celery"), *modules("taskmq_celery")]
datas = [*data_files("celery"), *data_files("taskmq_celery")]
for group in ("celery.beat_schedulers", "celery.commands", "celery.result_backends"):
    metadata, extensions = collect_entry_point(group)
    datas += metadata
    hiddenimports += extensions
