import time

import taskmq

from .models import Report


@taskmq.task
def render_report(report_id: int) -> str:
    report = Report.objects.get(pk=report_id)
    for page in range(1, report.pages + 1):
        time.sleep(0.2)  # stands for the real work
        taskmq.current_task().progress("RENDERING", {"page": page, "pages": report.pages})
    report.is_rendered = True
    report.save()
    return f"{report.pages} pages"
