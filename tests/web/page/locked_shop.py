# SPDX-License-Identifier: Apache-2.0
"""ASGI and WSGI applications that mount the live page once for each access setting."""

from __future__ import annotations

import os

from fastapi import FastAPI
from flask import Flask
from werkzeug.middleware.dispatcher import DispatcherMiddleware

from heliograph import otel, web

TOTALS = f"{os.environ['DATA_DIRECTORY']}-totals"
otel.configure("none", auto_instrument=True, service_name="shop", multiprocess_dir=TOTALS)
SETTINGS = {
    "/default": {},
    "/token": {"token": "correct+horse/battery=staple"},
    "/denied": {"authorize": lambda _: False},
    "/authenticated": {"authenticated": True},
}
PAGES = {
    path: web.Page(directory=os.environ["DATA_DIRECTORY"], **settings)
    for path, settings in SETTINGS.items()
}

asgi = FastAPI()
for path, page in PAGES.items():
    asgi.mount(path, web.asgi(page=page))
wsgi = DispatcherMiddleware(
    Flask(__name__), {path: web.wsgi(page=page) for path, page in PAGES.items()}
)
