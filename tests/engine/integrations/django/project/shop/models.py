from django.db import models


class Order(models.Model):
    status = models.TextField(default="new")


class Mail(models.Model):
    is_sent = models.BooleanField(default=False)
    due_at = models.DateTimeField(null=True)
    price = models.DecimalField(max_digits=6, decimal_places=2, default=0)
    order = models.ForeignKey(Order, null=True, on_delete=models.CASCADE)
    sender = models.ForeignKey("Sender", null=True, on_delete=models.CASCADE)


class Sender(models.Model):
    name = models.TextField()

    class Meta:
        ordering = ("-name",)
