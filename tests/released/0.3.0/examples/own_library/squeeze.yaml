catalog: squeeze
version: 1.0.0
brief: Documents that are compressed
fields:
  document: {type: string, brief: Name of the document, cardinality: high, examples: [letter.txt]}
  read: {type: int, unit: By, brief: Size of the document}
  written: {type: int, unit: By, brief: Compressed size}
spans:
  squeeze.compress:
    brief: A document is compressed
    metadata: [document]
    stop: {measurements: [read, written]}
events:
  squeeze.in_vain:
    {brief: A document did not get smaller, measurements: [read], metadata: [document], severity: warn}
metrics:
  squeeze.duration:
    {brief: Time to compress, instrument: histogram, event: squeeze.compress, measurement: duration, unit: s}
  squeeze.output:
    {brief: Bytes written, instrument: sum, event: squeeze.compress.stop, measurement: written}
