# A secondary interface for the outside, its advertised addresses by ordinal; an existing join key.
image: {repository: registry.example/sbc, digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}
network: {mode: multus}
interfaces:
  - name: inside
    bind: pod
    listen: [udp:5060, tcp:5060]
    media: {ports: "20000-29999"}
    service: {enabled: true, type: ClusterIP}
  - name: outside
    bind: device:net1
    network: {name: carrier-vlan, namespace: voice, interface: net1}
    listen: [udp:5080, tcp:5080]
    media: {ports: "30000-39999"}
    advertise: {from: list, list: [203.0.113.1, 203.0.113.2, 203.0.113.3]}
cluster: {existingSecret: my-join-key}
existingSecret: trunk-passwords
files:
  prefixes.csv: |
    49,carrier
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
  prefixes = "files/prefixes.csv"
  [[route]]
  source = "carrier"
  target = "pbx"
