# SPDX-License-Identifier: Apache-2.0
"""The shop: it takes orders, packs them, and emits the events of its catalog."""

from __future__ import annotations

import random
import time
from dataclasses import dataclass
from queue import Queue
from typing import Literal

from heliograph import Error, Ok
from shop.events import (
    CHECKOUT,
    ORDER_PACKED,
    ORDER_PLACED,
    ORDER_REFUSED,
    PACKING,
    PAYMENT,
)


class PaymentDeclinedError(Exception):
    """The bank declined the payment."""


class TillJammedError(Exception):
    """A failure that the shop does not expect."""


@dataclass(frozen=True)
class Order:
    """A customer's order."""

    id: str
    customer: str
    lines: int
    method: Literal["card", "invoice"] = "card"
    failure: Literal["", "declined", "jammed"] = ""


class Shop:
    """Accepts orders from any thread, and packs them in the threads that call `pack`."""

    def __init__(self, rng: random.Random) -> None:
        self.queue: Queue[Order] = Queue()
        self._rng = rng

    def check_out(self, order: Order) -> bool:
        """Accept or reject an order."""
        with CHECKOUT(order_id=order.id, method=order.method) as checkout:
            checkout.measurements["lines"] = order.lines
            if order.lines == 0:
                ORDER_REFUSED(count=1, order_id=order.id, refusal="empty")
                checkout.metadata["result"] = Error("empty")
                return False
            try:
                self._pay(order)
            except PaymentDeclinedError as declined:
                ORDER_REFUSED(count=1, order_id=order.id, refusal="declined")
                checkout.metadata["result"] = Error(declined)
                return False
            if order.failure == "jammed":
                raise TillJammedError("drawer does not open")
            ORDER_PLACED(
                count=1,
                lines=order.lines,
                order_id=order.id,
                method=order.method,
                customer=order.customer,
            )
            self.queue.put(order)
            checkout.metadata["result"] = Ok(order.lines)
            return True

    def _pay(self, order: Order) -> None:
        with PAYMENT(order_id=order.id, method=order.method):
            time.sleep(self._rng.uniform(0.001, 0.006))
            if order.failure == "declined":
                raise PaymentDeclinedError("limit reached")

    def pack(self, order: Order) -> None:
        """Pack an order."""
        with PACKING(order_id=order.id):
            time.sleep(self._rng.uniform(0.004, 0.016) * order.lines)
            ORDER_PACKED(count=1, order_id=order.id, customer=order.customer)
