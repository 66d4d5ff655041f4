"""The Django site for visitors.py, on the settings of DJANGO_SETTINGS_MODULE. Argument: PORT."""

import logging
import sys
import time
from wsgiref.simple_server import make_server

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path

#: Stands for the application's work, so that nodes stop between a session's read and its write.
WORK_SECONDS = 0.01


def visit(request: HttpRequest) -> HttpResponse:
    session = request.session
    if "login" in request.GET:
        session["user"] = request.GET["login"]
    session["visits"] = session.get("visits", 0) + 1
    time.sleep(WORK_SECONDS)
    return HttpResponse(f"{session.get('user', 'anonymous')} {session['visits']}")


urlpatterns = [path("", visit)]

if __name__ == "__main__":
    logging.basicConfig()
    settings.SECRET_KEY = "only for this check"
    settings.ALLOWED_HOSTS = ["127.0.0.1"]
    settings.ROOT_URLCONF = __name__
    settings.MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]
    make_server("127.0.0.1", int(sys.argv[1]), get_wsgi_application()).serve_forever()
