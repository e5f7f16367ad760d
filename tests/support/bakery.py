# SPDX-License-Identifier: Apache-2.0
"""A sample catalog that uses every field type and span option."""

from __future__ import annotations

from functools import cache

from heliograph.catalog import Catalog, load_text
from heliograph.catalog._model import Document

BAKERY_YAML = """
catalog: bakery
version: 2.1.0
brief: A bakery
schema_url: https://bakery.example/schemas/2.1.0
fields:
  oven: {type: string, brief: Oven}
  loaves: {type: int, brief: Loaves, unit: "{loaf}"}
  heat: {type: number, brief: Heat, unit: Cel}
  share: {type: float, brief: Share}
  hot: {type: bool, brief: Whether it is hot}
  grains: {type: "string[]", brief: Grains}
  steps: {type: "int[]", brief: Steps}
  recipe: {type: map, brief: Recipe}
  anything: {type: any, brief: Anything, cardinality: high}
  seal: {type: bytes, brief: Seal}
  customer: {type: string, brief: Customer, sensitivity: sensitive}
  inner: {type: string, brief: Not for export, attribute: none}
  order: {type: string, brief: Order, cardinality: high, attribute: order.id}
  result: {type: result, brief: Result, attribute: none}
  secret: {type: result, brief: It tells too much, attribute: none, sensitivity: sensitive}
  count: {type: int, brief: Count}
  sort: {key: kind, type: string, brief: Kind of bread}
  cause: {key: reason, type: string, brief: Why it is baked}
  reply: {type: int, brief: Status of the response, attribute: http.response.status_code}
  blame: {type: exception, brief: It tells too much, attribute: none, sensitivity: sensitive}
  frames: {type: stacktrace, brief: They tell too much, attribute: none, sensitivity: sensitive}
events:
  bakery.door.opened:
    brief: A customer came in
    measurements: [count]
    metadata: [oven?, customer?, inner?, order?, anything?]
    severity: warn
  bakery.tick: {brief: Too frequent for a log, measurements: [count], log: false}
  bakery.burnt: {brief: Something burnt, metadata: [reason, stacktrace], severity: fatal}
  bakery.checked: {brief: Something was checked, metadata: [result]}
  bakery.spoilt: {brief: Something was spoilt in secret, metadata: [blame, frames]}
  bakery.rang: {deprecated: {renamed_to: bakery.door.opened}}
spans:
  bakery.bake:
    brief: Baking
    kind: producer
    span_name: bake bread
    metadata: [oven, customer?, inner?, order?]
    stop:
      measurements: [loaves?]
      metadata: [heat?, share?, hot?, grains?, steps?, recipe?, anything?, seal?, result?]
  bakery.knead: {brief: Kneading, metadata: [oven?]}
  bakery.pay: {brief: Paying, kind: client, stop: {metadata: [secret?, reply?]}}
  bakery.serve: {brief: Answering a website's request, kind: server, stop: {metadata: [reply?]}}
  bakery.weigh: {brief: Weighing, start: {measurements: [loaves]}}
  bakery.sell: {brief: Selling, start: {metadata: [sort, cause]}}
  bakery.roast: {deprecated: {renamed_to: bakery.bake}}
"""


@cache
def _load_document() -> Document:
    return load_text(BAKERY_YAML, "bakery.yaml")


def bakery_catalog() -> Catalog:
    """Return a new `Catalog` for `BAKERY_YAML`."""
    return Catalog([_load_document()])
