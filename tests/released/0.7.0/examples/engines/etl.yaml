catalog: etl
version: 1.0.0
brief: A batch pipeline
fields:
  tenant: {type: string, brief: Tenant name, context: local}
  operator: {type: string, brief: Who started the job, context: local, sensitivity: sensitive}
  customer: {type: string, brief: Customer's name, sensitivity: sensitive}
  rows: {type: int, brief: Rows read, unit: "{row}"}
spans:
  etl.job: {brief: A job runs}
  etl.partition: {brief: A partition is loaded, metadata: [customer], stop: {measurements: [rows]}}
metrics:
  etl.partitions: {brief: Partitions loaded, instrument: counter, event: etl.partition, tags: [tenant]}
  etl.rows: {brief: Rows per partition, instrument: histogram, event: etl.partition, measurement: rows}
