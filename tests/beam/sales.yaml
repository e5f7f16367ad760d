catalog: sales
version: 1.0.0
brief: Sales that are counted
fields:
  item: {type: string, brief: What is sold, examples: [tea]}
  till: {type: string, brief: Where it is paid, examples: [left]}
  pieces: {type: int, unit: "{piece}", brief: Pieces, examples: [3]}
  price: {type: float, unit: "{euro}", brief: Price, examples: [0.5]}
  late: {type: int, unit: s, brief: How late it came, examples: [3]}
  result: {type: result, brief: How it ended}
events:
  sales.item: {brief: An item was sold, measurements: ["pieces?", "price?", "late?"], metadata: ["item?"], log: false}
spans:
  sales.sale: {brief: A customer pays, metadata: ["till?", "item?"], stop: {metadata: ["result?"]}}
metrics:
  sales.items: {brief: Items, instrument: counter, event: sales.item, unit: "{item}", tags: [item]}
  sales.teas: {brief: Teas, instrument: counter, event: sales.item, unit: "{item}", keep: {item: tea}}
  sales.others: {brief: Other items, instrument: counter, event: sales.item, unit: "{item}", drop: {item: tea}}
  sales.pieces: {brief: Pieces, instrument: sum, event: sales.item, measurement: pieces, tags: [item]}
  sales.revenue: {brief: What was paid, instrument: sum, event: sales.item, measurement: price}
  sales.price: {brief: The last price, instrument: last_value, event: sales.item, measurement: price}
  sales.late: {brief: Time items came late, instrument: sum, event: sales.item, measurement: late}
  sales.sizes: {brief: Pieces at once, instrument: histogram, event: sales.item, measurement: pieces, buckets: [5, 10, 100]}
  sales.spread: {brief: Pieces at once, instrument: histogram, event: sales.item, measurement: pieces, buckets: exponential}
  sales.duration: {brief: Time sales took, instrument: histogram, event: sales.sale, measurement: duration, unit: s, tags: [item, till, error.type], buckets: [0.01, 0.1]}
