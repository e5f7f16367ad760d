# The spans of the two nodes, which form one trace.
catalog: orders
version: 1.0.0
brief: Orders that one node takes and another packs
fields:
  article: {type: string, brief: The ordered article, cardinality: high, examples: [tea]}
spans:
  orders.take: {brief: An order is taken, kind: server, metadata: [article]}
  orders.pack: {brief: An order is packed, metadata: [article]}
