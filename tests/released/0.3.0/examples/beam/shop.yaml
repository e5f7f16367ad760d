# The parts of the shop's events that are exported from its node: the item, but not the customer.
catalog: shop
version: 1.0.0
brief: A shop that is written in Erlang
fields:
  item: {type: string, brief: The item sold, examples: [tea]}
spans:
  shop.checkout: {brief: A customer pays, metadata: [item]}
metrics:
  shop.checkout.duration:
    {brief: Time a checkout took, instrument: histogram, event: shop.checkout, measurement: duration, unit: s, tags: [item]}
