# Handlers for the shop's events. The shop's code does not depend on them.
catalogs: [shop.yaml]
handlers:
  - id: journal
    events: ["shop.order.*", "shop.*.exception"]
    handler: "heliograph.handlers:json_line"
    config: {path: journal.jsonl, catalog: shop.yaml}
    on_failure: keep
  - id: slow-checkouts
    events: shop.checkout.stop
    handler: "shop.watch:record_slow_checkout"
    config: {limit_ns: 4000000}
  - id: stock
    events: shop.order.placed
    handler: "shop.watch:take_from_stock"
  - id: mail
    events: shop.order.packed
    handler: "shop.watch:mail_customer"
    config: {server: mail.example}
    on_failure: quarantine
