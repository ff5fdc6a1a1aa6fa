from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.urls import resolve

wsgi, asgi = get_wsgi_application(), get_asgi_application()
resolve("/admin/")  # With --preload, the URLconf is then imported before the fork.
