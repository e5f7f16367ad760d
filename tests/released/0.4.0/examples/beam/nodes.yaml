# Exports a Phoenix application that runs Oban: heliograph beam export --file nodes.yaml
endpoint: http://127.0.0.1:4318
nodes:
  shop@127.0.0.1:
    span_names:
      phoenix.endpoint: "{method} {route}"
      ecto.query: "query {source}"
      oban.job: "process {worker}"
    # Oban's housekeeping is only exported if it fails.
    quiet_spans: [oban.plugin, oban.notifier.notify, oban.peer.election]
