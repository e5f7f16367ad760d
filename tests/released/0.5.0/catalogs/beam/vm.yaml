# yaml-language-server: $schema=../catalog.schema.json
# VM statistics, with the event names of telemetry_poller 1.3: https://telemetry-poller.hexdocs.pm/
# heliograph.beam polls them itself, so they are reported exactly once, with or without telemetry_poller.
catalog: vm
version: 1.1.1
brief: Memory, run queue lengths and system counts of an Erlang VM.
schema_url: https://heliograph.example/schemas/vm/1.1.1
stability: development

fields:
  memory_total: {key: total, type: int, unit: By, brief: Total memory allocated by the VM, examples: [52000000]}
  processes: {type: int, unit: By, brief: Memory allocated for processes, examples: [18000000]}
  processes_used: {type: int, unit: By, brief: Memory used by processes, examples: [17000000]}
  system: {type: int, unit: By, brief: Memory not attributed to any process, examples: [34000000]}
  atom: {type: int, unit: By, brief: Memory allocated for atoms, examples: [1000000]}
  atom_used: {type: int, unit: By, brief: Memory used by atoms, examples: [990000]}
  binary: {type: int, unit: By, brief: Memory allocated for shared binaries, examples: [900000]}
  code: {type: int, unit: By, brief: Memory allocated for loaded code, examples: [21000000]}
  ets: {type: int, unit: By, brief: Memory allocated for ETS tables, examples: [2000000]}

  queued: {key: total, type: int, unit: "{process}", brief: Processes and ports waiting in the run queues, examples: [0]}
  cpu: {type: int, unit: "{process}", brief: Length of the normal and dirty CPU run queues, examples: [0]}
  io: {type: int, unit: "{process}", brief: Length of the dirty I/O run queue, examples: [0]}

  process_count: {type: int, unit: "{process}", brief: Number of processes, examples: [350]}
  process_limit: {type: int, unit: "{process}", brief: Maximum number of processes, examples: [1048576]}
  atom_count: {type: int, unit: "{atom}", brief: "Number of atoms, which are never garbage-collected", examples: [32000]}
  atom_limit: {type: int, unit: "{atom}", brief: Maximum number of atoms; the node crashes beyond it, examples: [1048576]}
  port_count: {type: int, unit: "{port}", brief: "Number of ports (sockets, files and external programs)", examples: [20]}
  port_limit: {type: int, unit: "{port}", brief: Maximum number of ports, examples: [65536]}

  terms: {key: count, type: int, unit: "{term}", brief: Number of persistent terms, examples: [40]}
  terms_memory: {key: memory, type: int, unit: By, brief: Memory used by persistent terms, examples: [60000]}

events:
  vm.memory:
    brief: Memory usage was polled
    measurements: [memory_total, processes, processes_used, system, atom, atom_used, binary, code, ets]
    log: false
  vm.total_run_queue_lengths:
    brief: Run queue lengths were polled
    measurements: [queued, cpu, io]
    log: false
  vm.system_counts:
    brief: Processes, atoms and ports were counted
    measurements: [process_count, process_limit, atom_count, atom_limit, port_count, port_limit]
    log: false
  vm.persistent_term:
    brief: Persistent terms were counted
    measurements: [terms, terms_memory]
    log: false

metrics:
  vm.memory.allocated: {brief: Total memory allocated by the VM, instrument: last_value, event: vm.memory, measurement: memory_total}
  vm.memory.processes: {brief: Memory allocated for processes, instrument: last_value, event: vm.memory, measurement: processes}
  vm.memory.binary: {brief: Memory allocated for shared binaries, instrument: last_value, event: vm.memory, measurement: binary}
  vm.memory.ets: {brief: Memory allocated for ETS tables, instrument: last_value, event: vm.memory, measurement: ets}
  vm.memory.atom: {brief: Memory allocated for atoms, instrument: last_value, event: vm.memory, measurement: atom}
  vm.memory.code: {brief: Memory allocated for loaded code, instrument: last_value, event: vm.memory, measurement: code}
  vm.run_queue:
    brief: Processes and ports waiting in the run queues
    instrument: last_value
    event: vm.total_run_queue_lengths
    measurement: queued
    alert:
      {above: 100, for: 5m, severity: warning, summary: The node's schedulers are overloaded,
       note: "Processes are waiting for a scheduler. Check the node's CPU limit, and which processes use the most reductions."}
  vm.processes:
    brief: Number of processes
    instrument: last_value
    event: vm.system_counts
    measurement: process_count
    alert:
      {above: 200000, for: 5m, severity: warning, summary: "The process count is high; the default limit is 262144, or 1048576 since OTP 27",
       note: "At the limit, the node can't spawn processes. Look for a leak by grouping the processes by their initial call, or raise the limit with
         `+P`."}
  vm.atoms:
    brief: Number of atoms
    instrument: last_value
    event: vm.system_counts
    measurement: atom_count
    alert:
      {above: 800000, for: 5m, severity: critical, summary: "The atom table is nearly full; by default, the node crashes at 1048576 atoms",
       note: "Atoms are never freed. Restart the node before it reaches the limit, and look for code that creates atoms from input."}
  vm.ports: {brief: Number of ports, instrument: last_value, event: vm.system_counts, measurement: port_count}
  vm.persistent_terms: {brief: Number of persistent terms, instrument: last_value, event: vm.persistent_term, measurement: terms}
