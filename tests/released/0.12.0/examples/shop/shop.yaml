# The events of the shop in examples/core_tour.py.
catalog: shop
version: 1.3.0
brief: Orders of a small shop, from the checkout to the parcel
stability: beta

fields:
  count: {type: int, unit: "{order}", brief: Number of orders, examples: [1]}
  lines: {type: int, unit: "{line}", brief: Lines of the order, examples: [3]}
  waiting: {type: int, unit: "{order}", brief: Orders waiting to be packed, examples: [17]}
  order_id:
    {type: string, brief: ID of the order, attribute: shop.order.id, cardinality: high, examples: [A-1047]}
  method: {type: string, brief: How the customer pays, values: [card, invoice]}
  refusal: {type: string, brief: Why an order was rejected, values: [empty, declined]}
  customer: {type: string, brief: Name of the customer, sensitivity: sensitive, examples: [Ada]}
  result: {type: result, brief: "The outcome: Ok, or an Error with the reason"}

events:
  shop.order.placed:
    brief: The shop accepted an order
    measurements: [count, lines]
    metadata: [order_id, method, customer]
  shop.order.refused:
    brief: The shop rejected an order
    measurements: [count]
    metadata: [order_id, refusal]
    severity: warn
  shop.order.packed:
    brief: A parcel is ready
    measurements: [count]
    metadata: [order_id, customer]
  shop.order.returned:
    brief: A customer sent an order back
    measurements: [count]
    metadata: [order_id]
  shop.order.created: {deprecated: {renamed_to: shop.order.placed}}
  shop.queue.depth:
    brief: Orders waiting to be packed at this moment
    measurements: [waiting]
    severity: debug
    log: false

spans:
  shop.checkout:
    brief: An order is checked and paid
    kind: server
    metadata: [order_id, method]
    stop: {measurements: [lines], metadata: [result]}
  shop.payment:
    brief: The payment is requested from the bank
    kind: client
    metadata: [order_id, method]
  shop.packing:
    brief: An order is packed
    kind: consumer
    metadata: [order_id]

metrics:
  shop.orders:
    {brief: Orders taken, instrument: sum, event: shop.order.placed, measurement: count, tags: [method]}
  shop.queue.length:
    {brief: Orders waiting to be packed, instrument: gauge, event: shop.queue.depth, measurement: waiting}
  shop.checkout.duration:
    brief: Time a checkout takes
    instrument: histogram
    event: shop.checkout
    measurement: duration
    unit: s
    tags: [method, error.type]
    buckets: [0.001, 0.005, 0.01, 0.05, 0.1, 0.5]
    alert: {above: 0.1, quantile: 0.95, summary: One checkout in twenty takes longer than a tenth of a second}
