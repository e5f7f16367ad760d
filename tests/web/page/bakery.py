# SPDX-License-Identifier: Apache-2.0
"""A service with failures that are easy to miscount. Tests install it as `bakery.shop`."""

import asyncio
import json
import logging
import os
import sqlite3
import threading

from fastapi import FastAPI, WebSocket
from fastapi.responses import StreamingResponse

import heliograph
from heliograph import otel, web

otel.configure("none", service_name="bakery", auto_instrument=True)
logging.basicConfig()
app = FastAPI()
app.mount("/telemetry", web.asgi(page=web.Page(directory=os.environ["DATA_DIRECTORY"], slow=3600)))


@app.get("/prices")
def prices():
    return json.loads("")


@app.get("/basket")
async def basket():
    async def find_price():
        raise KeyError("rye")

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(find_price())


@app.get("/order")
def order():
    try:
        raise ConnectionError("the mail server is unreachable")
    except ConnectionError:
        logging.getLogger("bakery").exception("The invoice was not sent")


@app.get("/plan")
def plan():
    def knead():
        with heliograph.span("bakery.knead"):
            pass

    thread = threading.Thread(target=knead)  # like a process pool, it starts a new trace
    thread.start()
    thread.join()
    connection = sqlite3.connect(":memory:")
    cursor = connection.cursor()
    cursor.execute("CREATE TABLE loaves (id)")
    for number in range(5):
        cursor.execute(f"SELECT id FROM loaves WHERE id = {number}")
    connection.close()


@app.get("/events")
async def events():
    async def stream():
        with heliograph.span("bakery.watch"):
            yield "data: ready\n\n"
            await asyncio.Event().wait()

    return StreamingResponse(stream(), media_type="text/event-stream")


@app.websocket("/ws")
async def echo(socket: WebSocket):
    await socket.accept()
    await socket.send_text(await socket.receive_text())
    await socket.close()
