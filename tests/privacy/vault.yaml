# SPDX-License-Identifier: Apache-2.0
# Each private field follows its public twin, which takes the same route as a positive control.
catalog: vault
version: 1.0.0
brief: A vault
fields:
  door: {type: string, brief: Public}
  holder: {type: string, brief: Private, sensitivity: sensitive}
  weight: {type: int, brief: Public}
  balance: {type: int, brief: Private, sensitivity: sensitive}
  tenant: {type: string, brief: Public, context: local}
  visitor: {type: string, brief: Private, context: local, sensitivity: sensitive}
  label: {type: string, brief: Public}
  note: {type: string, brief: Private, attribute: none}
  zone: {type: string, brief: Public, context: local}
  memo: {type: string, brief: Private, context: local, attribute: none}
  size: {type: int, brief: Public}
  pin: {type: int, brief: Private, sensitivity: sensitive}
  outcome: {type: result, brief: Public}
  verdict: {type: result, brief: Private, sensitivity: sensitive}
  link: {type: string, brief: A URL, attribute: url.full}
  origin: {type: string, brief: A URL, attribute: url.original, context: local}
  box: {type: map, brief: Has a sensitive key inside}
  password: {type: string, brief: Private because of its name}
  api_key: {type: string, brief: Private because of its name, context: local}
  remark: {type: string, brief: Scrubbed by the application}
  detail: {type: string, brief: Scrubbed by the application}
events:
  vault.opened:
    brief: Has sensitive fields
    measurements: [weight, "balance?"]
    metadata: ["door?", "holder?", "label?", "note?", "link?", "box?", "password?"]
  vault.sized: {brief: Receives values of the wrong type, metadata: [size, pin]}
  vault.noted: {brief: Has no sensitive field, metadata: ["remark?", "detail?"]}
spans:
  vault.audit:
    brief: Has sensitive fields, and fails with a private message
    metadata: ["door?", "holder?", "label?", "note?", "link?", "box?", "password?"]
    stop: {measurements: [weight, "balance?"]}
    exceptions: class
  vault.find: {brief: Fails with a message that repeats its fields, metadata: [door, holder]}
  vault.check: {brief: Fails with a public message, metadata: ["remark?", "detail?"]}
  vault.ask: {brief: Has a public result, stop: {metadata: [outcome]}}
  vault.judge: {brief: Has a private result, stop: {metadata: [verdict]}}
metrics:
  vault.weights:
    brief: Weights
    instrument: histogram
    event: vault.opened
    measurement: weight
    tags: [door, label, link, origin, tenant, zone]
  vault.asks: {brief: Asks, instrument: counter, event: vault.ask.stop, tags: [error.type]}
  vault.judges: {brief: Verdicts, instrument: counter, event: vault.judge.stop, tags: [error.type]}
