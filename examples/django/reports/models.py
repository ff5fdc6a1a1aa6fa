from django.db import models


class Report(models.Model):
    pages = models.PositiveIntegerField()
    is_rendered = models.BooleanField(default=False)
