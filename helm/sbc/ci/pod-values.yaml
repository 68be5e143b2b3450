# Pod addresses, state in the pods alone, all monitoring.
image: {repository: registry.example/sbc, digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}
cluster:
  persistence: {enabled: false}
metrics:
  serviceMonitor: {enabled: true}
  prometheusRule: {enabled: true}
  dashboard: {enabled: true}
priorityClassName: voice
config: |
  [[trunk]]
  name = "pbx"
  interface = "inside"
  peers = "10.0.0.20"
  [[trunk]]
  name = "carrier"
  interface = "outside"
  peers = "198.51.100.7"
  [[route]]
  source = "pbx"
  target = "carrier"
  [[route]]
  source = "carrier"
  target = "pbx"
