# SPDX-License-Identifier: Apache-2.0
"""A service for one worker without a shared directory, as a FastAPI and a Flask application."""

from __future__ import annotations

import os

from fastapi import BackgroundTasks, FastAPI
from flask import Flask
from werkzeug.middleware.dispatcher import DispatcherMiddleware

from heliograph import otel, web

otel.configure("none", auto_instrument=True, service_name="till")
PAGE = web.Page(directory=os.environ["DATA_DIRECTORY"])

asgi = FastAPI()
asgi.mount("/telemetry", web.asgi(page=PAGE))
wsgi = Flask(__name__)
wsgi.wsgi_app = DispatcherMiddleware(wsgi.wsgi_app, {"/telemetry": web.wsgi(page=PAGE)})


def send_receipt() -> None:
    raise LookupError("the customer has no address")


@asgi.get("/sale")
@wsgi.get("/sale")
def sale() -> str:
    return "sold"


@asgi.get("/receipt")
def receipt(tasks: BackgroundTasks) -> None:
    tasks.add_task(send_receipt)
