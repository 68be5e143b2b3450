# Values of the chart. docs/reference/kubernetes.md says what to choose; values.schema.json holds types and ranges.

image:
  repository: sbc
  # The chart's appVersion if empty.
  tag: ""
  # sha256:... pins the image whatever its tag says.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

nameOverride: ""
fullnameOverride: ""
# The domain of the Kubernetes cluster.
clusterDomain: cluster.local
# Family of the pods' addresses: IPv4 or IPv6.
ipFamily: IPv4

# An odd number: 3 pods survive the loss of one, 5 the loss of two. With a witness, an even number. Scaling restarts no pod.
replicas: 3

# A small member that votes and stores the Raft log, but handles no calls: with it, `replicas: 2` survives the loss of any one pod
# (docs/reference/membership.md#two-nodes-and-a-witness). It has the nodes' image, account, priority class, log, cluster and metrics ports, and the
# timers of [cluster]. In network.mode hostNetwork it uses its machine's network too.
#
# - An upgrade does not restart it, because a node may be stopping at that time. Delete its pod when the nodes are ready.
# - Turn it on or off together with `replicas`, while all pods are ready. No node restarts, and the pod that is no longer
#   wanted leaves the cluster. Helm rejects this upgrade if it would also replace the nodes. `helm rollback` and tools
#   that only render the chart (Argo CD) cannot reject it. They must prune the witness after they have changed the rest.
witness:
  enabled: false
  # It holds the cluster's calls and registrations in memory, so raise the limit if you raise the nodes'.
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 1Gi}
  # Its volume, or its emptyDir without `cluster.persistence.enabled`. The class is the nodes' if empty.
  persistence: {size: 2Gi, storageClass: ""}
  # Keeps the witness off the SBC nodes' machines and zones: required or preferred. A witness that fails together with
  # a node is of no use, so `nodes: preferred` is only for trials.
  topologySpread:
    nodes: required
    zones: preferred
  # The witness inherits none of these. If only two machines can carry calls, pin the witness to a third machine.
  nodeSelector: {}
  tolerations: []
  affinity: {}
  podAnnotations: {}
  podLabels: {}

# Several clusters behind one address (docs/reference/fleet.md). The pods of this release become the edge proxy (front), and
# each site cluster (cell) is another StatefulSet. All use the values of this file. A cell has no Services and no TLS, so a
# trunk with TLS needs `through-front`. The front serves the console for all cells.
# Choose this at the install: an upgrade cannot change `enabled`.
fleet:
  enabled: false
  # The front's public host name or address, such as sip.example.net. If empty, its name inside Kubernetes, which
  # only peers in Kubernetes can use.
  address: ""
  # The host and port in Contact, by interface: {outside: "sip.example.net:5061"}. The default has the port of the
  # interface's first listener, so set this if a trunk registers over another transport.
  addresses: {}
  # `weight` and `tenants` are those of [[fleet.cell]]. `values` replaces values for one cell, such as its virtual IPs:
  #   - {name: c, weight: 2, tenants: [c.example], values: {replicas: 5}}
  cells: [{name: a}, {name: b}]
  # Replaces values for the front, such as `resources`.
  frontValues: {}
  # The UDP port between front and cells.
  port: 5090
  # A Secret with the fleet's keys; if empty, the chart makes them and keeps them. With tools that only render the chart
  # (helm template, Argo CD) make one and name it here.
  existingSecret: ""
  # The Secret's entries; the first one signs messages. Key rotation takes three upgrades: [key, next], [next, key], [next].
  keys: [key]

network:
  # pod:         pod addresses; calls move to another pod by re-INVITE.
  # hostNetwork: the node's network; cluster.addresses adds virtual IPs on its segment. docs/reference/kubernetes.md
  #              says what this needs.
  # multus:      secondary interfaces by annotation, one for each interface with `network`.
  mode: pod

# The SBC's interfaces. Each becomes an [[interface]] of the configuration and, where wanted, a Service.
interfaces:
  - name: inside
    # The listening address: pod (the pod's address), device:NAME (the address of a network device, such as
    # net1 of Multus), or an address; or a list of these, such as the virtual IP of each group. Interfaces
    # with different addresses may have the same ports.
    bind: pod
    # The address that peers see. from: bind (the same), pod, node, nodeExternal, nodeAnnotation (`value` is
    # its name), list (`list` has an entry for each pod) or literal (in `value`).
    advertise: {from: bind}
    # udp, tcp, tls, ws or wss, each with its port.
    listen: [udp:5060, tcp:5060]
    # For tls and wss: Secrets of the type kubernetes.io/tls, as cert-manager makes them. Clients get the
    # certificate for the name that they ask for, or else the first.
    tlsSecrets: []
    # Or names from `certificates`, which the cluster orders itself.
    certificates: []
    # More settings of this [[interface]], as in docs/reference/configuration.md:
    #   tls.clients = "require"
    #   websocket.origins = "https://phone.example.com"
    config: ""
    media: {ports: "20000-29999"}
    service: {enabled: true, type: ClusterIP}
  - name: outside
    bind: pod
    advertise: {from: bind}
    listen: [udp:5080, tcp:5080]
    media: {ports: "30000-39999"}
    service:
      enabled: true
      type: LoadBalancer
      # One Service for UDP (NAME-udp) and one for TCP (NAME-tcp), because many clouds reject a load balancer
      # with both. Each has its own address, unless the annotations of your cloud request a common one.
      splitProtocols: true
      # ClientIP or None. The default is None for a LoadBalancer, because many clouds reject ClientIP. Any pod
      # accepts any message, and passes it on if the call belongs to another pod.
      sessionAffinity: None
      annotations: {}
      loadBalancerSourceRanges: []

# Certificates that the cluster orders and renews by ACME. `challenge`, `keyType` and `profile` are optional.
#   - {name: public, domains: [sbc.example.net]}
certificates: []
# The CA that issues them. Put other settings of [acme] and [acme.dns] in `config`.
acme:
  directory: ""
  contact: ""
  acceptTerms: false
  # The pods' port for HTTP challenges, which Services show as 80. 0 means 8080 in network.mode pod, otherwise 80.
  port: 0

# The rest of the configuration (trunks, groups, routes, guard, ...), TOML as in docs/reference/configuration.md. The chart
# writes [[interface]], [cluster.join], [[cluster.address]] and some settings of [node], [admin], [metrics], [log], [cdr],
# [history], [console], [control], [recording], [media], [trace], [hep], [acme] and [cluster]; put other settings of
# these sections here.
config: |
  # No trunk, no route: every call is refused until there are some.

# Files beside the configuration, such as prefix tables. In the configuration their path is files/NAME.
files: {}
# A Secret whose keys are mounted as files: password-file = "/etc/sbc-secrets/NAME".
existingSecret: ""
# files:   each pod reads `config` and `files` when it starts.
# cluster: a hook applies trunks, routes and the other shared sections as a version of the cluster's configuration.
#          No pod restarts, and the release fails if the cluster rejects the change. Provisioning needs this.
#          A fleet always uses this mode.
configuration: files
# With `configuration: cluster`: apply a change even if it would reject calls that succeeded before, or reroute emergency calls.
acceptLosses: false
# Pods are replaced one by one when their configuration changes; false: `sbcctl config reload` applies it.
rollOnChange: true
# A Job checks the configuration with the new image and the pods' Secrets before an install or upgrade changes anything.
# Turn it off if the configuration needs a Secret that the same upgrade makes, or a file that only the pods have.
check: {enabled: true}

# With `configuration: cluster`: the endpoint of sbcctl, with mutual TLS, by which the hook reaches the pods.
admin:
  port: 7443
  # A Secret with the keys ca.crt, tls.crt and tls.key. The certificate serves as server and as client, and names the
  # Service NAME-peers in full. If empty, the chart makes one and keeps it. With tools that only render the chart
  # (helm template, Argo CD) make one and name it here. A fleet's cells use the front's Secret.
  existingSecret: ""

# The HTTP API for applications and portals, by HTTPS behind the Service NAME-control. Set its tokens in `config`:
#   [control]
#   provision-token = "${file:/etc/sbc-secrets/provision-token}"
control:
  enabled: false
  port: 8444
  # A Secret of the type kubernetes.io/tls; or a name from `certificates`.
  tlsSecret: ""
  certificateName: ""
  service: {type: ClusterIP, annotations: {}, loadBalancerSourceRanges: []}

cluster:
  port: 7000
  # none, reinvite (survivors re-INVITE from their own addresses) or address (virtual IPs move).
  failover: reinvite
  # Virtual IPs (floating addresses), with failover: address. `prefer` is the ordinal or the name of the pod that takes the group.
  #   - {address: 192.0.2.10, device: eth0, group: 1, prefer: 0}
  # In a cloud, `advertise` is its public address, and `routeTables` lists the AWS route tables that route to it.
  addresses: []
  # Tells a cloud which machine holds an address (docs/reference/cloud.md). Put other [cluster.cloud] settings in `config`.
  cloud:
    # aws, probe or http; empty for none.
    provider: ""
    # aws: the machine's own if empty.
    region: ""
    # probe: the port for the load balancer's health check.
    port: 7080
    # http: the URL of your own service.
    url: ""
  # The leader spreads the virtual IP groups over the pods, and returns each to the pod that it prefers.
  balance: false
  # The time for which a pod may be silent before the others take over; 1280ms if empty. On a LAN, 300ms keeps
  # the silence below 400 ms (docs/reference/failover.md).
  handover: ""
  # New calls without a majority. serve: accept them without replication; reject: answer 503.
  onQuorumLoss: serve
  # The join key lets pods form and join their cluster. A Secret with the key `join-key` (32 bytes or
  # more); if empty, the chart makes one with the first install and keeps it. With tools that only
  # render the chart (helm template, Argo CD) make one and name it here.
  existingSecret: ""
  # The volumes of the pods. Without them, a deleted pod returns as a new node and gets the state from the
  # others; if all pods are deleted at once, the state is lost.
  persistence:
    enabled: true
    size: 2Gi
    storageClass: ""
    accessModes: [ReadWriteOnce]
    # The retention of the volumes, which also hold the CDRs: Retain or Delete. Delete needs Kubernetes
    # 1.27 and Helm 3.8.
    whenScaled: Retain
    whenDeleted: Retain
  # Size limit of the emptyDir, without persistence.
  sizeLimit: 2Gi

# Before a pod stops, its calls move to the others.
drain:
  # Longest wait until they have moved.
  seconds: 60
  # The time for which calls that could not be moved may continue before they get a BYE.
  hangupAfterSeconds: 10

kernelMedia:
  # Relays media in the kernel of the pod's network namespace. This needs NET_ADMIN, and for the fastest backend
  # BPF and PERFMON. With NET_RAW as well, media ports need no sockets. The chart adds the capabilities that virtual IPs
  # and ports below 1024 need. docs/reference/kubernetes.md says what the nodes and the namespace must allow.
  enabled: false
  capabilities: [NET_ADMIN, NET_RAW, BPF, PERFMON]

log:
  level: info
  format: json

cdr:
  enabled: true
  # In the pod's data volume.
  file: /var/lib/sbc/cdr/cdr.jsonl
  # The size of the CDRs that a pod keeps. Its copies of other pods' CDRs take up to twice as much. 0 means a third of
  # the volume's remaining space, at most 3,100.
  maxMebibytes: 0

# Past calls for `sbcctl calls search` and the console, in the pod's data volume. The console turns it on, too.
history:
  enabled: false
  days: 30
  # Leave room in the volume: the state of the cluster and the CDRs are there as well.
  maxMebibytes: 512

# The web console, by HTTPS behind the Service NAME-console.
console:
  enabled: false
  port: 8443
  # A Secret of the type kubernetes.io/tls, for the name that browsers use; or a name from `certificates`.
  tlsSecret: ""
  certificateName: ""
  # A Secret with the key `accounts`: the file that `sbc-node account add` writes. Without it, use
  # `sbcctl accounts add`, or [console.oidc] in `config`.
  accountsSecret: ""
  # The console's URL behind an Ingress or another proxy, such as https://sbc.example.net.
  url: ""
  service: {type: ClusterIP, annotations: {}, loadBalancerSourceRanges: []}

# A directory for the files of recorded calls; `record` of trunks and routes in `config` chooses the calls.
recording:
  enabled: false
  # A PersistentVolumeClaim that all pods can write (ReadWriteMany). If empty, the files go to each pod's data
  # volume, which needs a limit or `s3`.
  existingClaim: ""
  # Files are deleted after this many days, and the oldest ones above this size; 0 for no limit. Not with `s3`.
  days: 0
  maxMebibytes: 0
  # An alarm and an alert while less than this share of the volume is free; 0 for none.
  alarmFreePercent: 10
  # Moves finished files to S3-compatible storage; off without a URL.
  s3:
    url: ""
    bucket: ""
    region: ""
    prefix: ""
    # true: virtual-hosted-style URLs (bucket in the host name); false: path-style URLs.
    virtualHost: false
    # A Secret with the keys `access-key` and `secret-key`. Needed.
    existingSecret: ""
    # The endpoint's CA certificate, such as /etc/sbc-secrets/s3.pem. Default: the image's CA bundle.
    ca: ""

metrics:
  port: 9090
  serviceMonitor: {enabled: false, interval: 15s, labels: {}}
  prometheusRule: {enabled: false, labels: {}}
  dashboard: {enabled: false, labels: {grafana_dashboard: "1"}}

# OpenTelemetry traces by OTLP/gRPC to http://HOST:PORT or https://HOST:PORT; none without an endpoint.
tracing:
  endpoint: ""
  # For https: the collector's CA certificate, such as /etc/sbc-secrets/collector.pem.
  # Default: the image's CA bundle.
  ca: ""
  sample: 0.01
# HEP v3 to Homer; off without a collector.
hep:
  collector: ""
  # udp or tcp.
  transport: udp
  sample: 1.0
  captureId: 1

resources:
  requests: {cpu: "1", memory: 512Mi}
  limits: {memory: 2Gi}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
topologySpread:
  # One pod on each node: required, or preferred, which allows several where nodes are missing.
  nodes: required
  zones: preferred
podAnnotations: {}
podLabels: {}
# Safe sysctls, such as net.ipv4.ip_local_port_range; network sysctls are not allowed with hostNetwork.
sysctls: []
extraEnv: []

serviceAccount:
  create: true
  name: ""
  annotations: {}
  # Pods use the Kubernetes API to tell a restart from a scale-down, and to read their node's addresses.
  automountToken: true
rbac:
  # Lets a pod read its own StatefulSet and, where an interface advertises an address of the node, nodes. If this
  # is false, bind a Role of your own to the account (docs/reference/kubernetes.md).
  create: true

podDisruptionBudget: {enabled: true}
networkPolicy:
  enabled: true
  # The sources that may send SIP and media; empty: everyone.
  sipFrom: []
  # The sources that may scrape; empty: everyone inside the Kubernetes cluster.
  metricsFrom: []
  # The sources that may reach the console; empty: everyone.
  consoleFrom: []
  # The sources that may reach the HTTP API; empty: everyone.
  controlFrom: []
  # More rules, such as for sbcctl at the port of `admin`.
  extraIngress: []

# `helm test`: a pod that places a call through the first interface with a Service.
test:
  # Number or user to call. If empty, the test passes with any response to its INVITE.
  number: ""
  # The From of the call.
  from: sip:test@test.invalid
  timeoutSeconds: 20
