"""A web application that stores each order in PostgreSQL before it answers. It runs in a container, by uvicorn.

`VERSION` is in every answer. With `FAULT=ill` it never gets healthy.
"""

import os
import queue
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
from flask import Flask

app = Flask(__name__)
FAULT = os.environ.get("FAULT", "")
IDLE: queue.SimpleQueue[psycopg.Connection] = queue.SimpleQueue()


@contextmanager
def database() -> Iterator[psycopg.Connection]:
    try:
        connection = IDLE.get_nowait()
    except queue.Empty:
        connection = psycopg.connect("host=db user=postgres", autocommit=True)
    yield connection
    IDLE.put(connection)


@app.get("/health")
def health() -> tuple[str, int]:
    with database() as connection:
        connection.execute("create table if not exists orders (number integer)")
    return ("ill", 503) if FAULT == "ill" else ("well", 200)


@app.post("/orders/<int:number>")
def order(number: int) -> str:
    with database() as connection:
        connection.execute("insert into orders values (%s)", [number])
    return os.environ["VERSION"]


@app.get("/orders")
def orders() -> list[int]:
    with database() as connection:
        return [number for (number,) in connection.execute("select number from orders")]
