# A front and two cells, with a tenant in each.
image: {repository: registry.example/sbc}
console: {enabled: true, tlsSecret: console}
fleet:
  enabled: true
  address: sip.example.net
  cells:
    - {name: a, tenants: [a.example]}
    - {name: b, tenants: [b.example], weight: 2, values: {replicas: 5}}
interfaces:
  - name: outside
    listen: [udp:5060, tls:5061]
    advertise: {from: literal, value: sip.example.net}
    tlsSecrets: [sip]
    config: tls.min-version = "1.3"
    media: {ports: "30000-39999"}
    service: {enabled: true, type: LoadBalancer}
metrics:
  serviceMonitor: {enabled: true}
  prometheusRule: {enabled: true}
config: |
  [registrar]
  trunk = "phones"
  domains = ["a.example", "b.example"]
  tenants = true
  [[trunk]]
  name = "phones"
  interface = "outside"
  [[trunk]]
  name = "carrier"
  interface = "outside"
  peers = "tls://198.51.100.7"
  through-front = true
  max-calls = 300
  [[route]]
  source = "phones"
  target = "carrier"
  [[route]]
  source = "carrier"
  target = "phones"
