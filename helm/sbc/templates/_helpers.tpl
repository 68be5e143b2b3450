{{/* The result of a slow template, which is computed once in a rendering: (list . NAME). */}}
{{- define "sbc.once" -}}
{{- if not (hasKey (first .) (last .)) }}{{ $_ := set (first .) (last .) (include (last .) (first .)) }}{{ end -}}
{{- get (first .) (last .) -}}
{{- end -}}

{{- define "sbc.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{- define "sbc.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 52 | trimSuffix "-" -}}
{{- else if contains (include "sbc.name" .) .Release.Name -}}
{{- .Release.Name | trunc 52 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name (include "sbc.name" .) | trunc 52 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- define "sbc.selector" -}}
app.kubernetes.io/name: {{ include "sbc.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "sbc.labels" -}}
{{ include "sbc.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end -}}

{{- define "sbc.image" -}}
{{- with .Values.image -}}
{{- if .digest -}}
{{ .repository }}@{{ .digest }}
{{- else -}}
{{ .repository }}:{{ default $.Chart.AppVersion .tag }}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "sbc.serviceAccount" -}}
{{- if .Values.serviceAccount.create -}}
{{- default (include "sbc.fullname" .) .Values.serviceAccount.name -}}
{{- else -}}
{{- default "default" .Values.serviceAccount.name -}}
{{- end -}}
{{- end -}}

{{- define "sbc.joinSecret" -}}
{{- default (printf "%s-join" (include "sbc.fullname" .)) .Values.cluster.existingSecret -}}
{{- end -}}

{{/*
The value `console` in JSON, or nothing if it is off. `helm upgrade --reuse-values` from an earlier chart brings no defaults
for it.
*/}}
{{- define "sbc.console" -}}
{{- $given := default dict .Values.console -}}
{{- if $given.enabled -}}
{{- merge (deepCopy $given) (dict "port" 8443 "service" (dict "type" "ClusterIP")) | toJson -}}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{/* The value `control` in JSON, or nothing if it is off. */}}
{{- define "sbc.control" -}}
{{- $given := default dict .Values.control -}}
{{- if $given.enabled -}}
{{- merge (deepCopy $given) (dict "port" 8444 "service" (dict "type" "ClusterIP")) | toJson -}}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{/* The value `admin` in JSON, with the name of its Secret; nothing unless the hook needs the endpoint. A fleet has one Secret. */}}
{{- define "sbc.admin" -}}
{{- if eq (default "files" .Values.configuration) "cluster" -}}
{{- $given := default dict .Values.admin -}}
{{- $secret := default (printf "%s-admin" (default (include "sbc.fullname" .) (default dict .fleet).front)) $given.existingSecret -}}
{{- merge (deepCopy $given) (dict "port" 7443 "secret" $secret) | toJson -}}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{/* The server for HTTP challenges in JSON, with the names of their `certificates`; nothing if none needs it. */}}
{{- define "sbc.acme" -}}
{{- $names := list -}}
{{- range .Values.certificates }}{{ if eq (default "http" .challenge) "http" }}{{ $names = append $names .name }}{{ end }}{{ end -}}
{{- if $names -}}
{{- $port := default (ternary 8080 80 (eq .Values.network.mode "pod")) (default dict .Values.acme).port -}}
{{- dict "port" $port "certificates" $names | toJson -}}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{/* Whether a Service that shows these certificates needs port 80: (list . NAMES). */}}
{{- define "sbc.challenged" -}}
{{- $acme := include "sbc.acme" (first .) | fromJson -}}
{{- range default list (last .) }}{{ if has . (default list $acme.certificates) }}true{{ end }}{{ end -}}
{{- end -}}

{{/* The server for the probes of a load balancer in JSON, or nothing. */}}
{{- define "sbc.probe" -}}
{{- $cloud := default dict .Values.cluster.cloud -}}
{{- ternary (dict "port" (default 7080 $cloud.port)) dict (eq (default "" $cloud.provider) "probe") | toJson -}}
{{- end -}}

{{/* The optional TCP servers of a pod that are on, in JSON: `name`, `port`, and perhaps `service` and `certificate`. */}}
{{- define "sbc.servers" -}}
{{- $servers := list -}}
{{- range $name := list "console" "control" "admin" "acme" "probe" -}}
{{- with include (printf "sbc.%s" $name) $ | fromJson -}}
{{- $servers = append $servers (dict "name" $name "port" .port "service" .service "certificate" .certificateName) -}}
{{- end -}}
{{- end -}}
{{ toJson $servers }}
{{- end -}}

{{/* The name of the pods in the DNS. */}}
{{- define "sbc.peers" -}}
{{- printf "%s-peers.%s.svc.%s" (include "sbc.fullname" .) .Release.Namespace .Values.clusterDomain -}}
{{- end -}}

{{/* The claim for recordings; empty if they are off or in the data volume. */}}
{{- define "sbc.recordingsClaim" -}}
{{- with .Values.recording }}{{ if .enabled }}{{ default "" .existingClaim }}{{ end }}{{ end -}}
{{- end -}}

{{/* Whether the API is of a release of Kubernetes or newer: (list . "1.27"). */}}
{{- define "sbc.since" -}}
{{- $root := index . 0 -}}
{{- if semverCompare (printf ">=%s-0" (index . 1)) $root.Capabilities.KubeVersion.Version -}}true{{- end -}}
{{- end -}}

{{/* The address of the node that an init step must look up: "external", "annotation" or nothing. */}}
{{- define "sbc.lookups" -}}
{{- range .Values.interfaces -}}
{{- $from := default "bind" (default dict .advertise).from -}}
{{- if or (eq $from "nodeExternal") (eq $from "nodeAnnotation") -}}{{ .name }} {{ end -}}
{{- end -}}
{{- end -}}

{{/* An address as it stands before a port. */}}
{{- define "sbc.bracketed" -}}
{{- if eq .family "IPv6" -}}[{{ .address }}]{{- else -}}{{ .address }}{{- end -}}
{{- end -}}

{{/* The value `bind` of an interface as a list, in JSON. */}}
{{- define "sbc.binds" -}}
{{- $bind := default "pod" .bind -}}
{{- if kindIs "string" $bind }}{{ list $bind | toJson }}{{ else }}{{ toJson $bind }}{{ end -}}
{{- end -}}

{{/* An entry of `bind` as the host of a listener, as the configuration fills it in. */}}
{{- define "sbc.host" -}}
{{- if eq .bind "pod" -}}
{{ include "sbc.bracketed" (dict "family" .family "address" "${POD_IP}") }}
{{- else if hasPrefix "device:" .bind -}}
{{- if eq .family "IPv6" -}}[${device6:{{ trimPrefix "device:" .bind }}}]{{- else -}}${ {{- .bind -}} }{{- end -}}
{{- else -}}
{{ ternary (printf "[%s]" .bind) .bind (contains ":" .bind) }}
{{- end -}}
{{- end -}}

{{/* The advertised address of an interface; empty if it is the listening address. */}}
{{- define "sbc.advertise" -}}
{{- $advertise := default dict .interface.advertise -}}
{{- $from := default "bind" $advertise.from -}}
{{- if eq $from "pod" -}}
${POD_IP}
{{- else if eq $from "node" -}}
${NODE_IP}
{{- else if or (eq $from "nodeExternal") (eq $from "nodeAnnotation") -}}
${file:/run/sbc/address-{{ .interface.name }}}
{{- else if eq $from "list" -}}
${ADVERTISE_{{ .index }}[ordinal]}
{{- else if eq $from "literal" -}}
{{ required (printf "interface %s: advertise.value is needed with from: literal" .interface.name) $advertise.value }}
{{- end -}}
{{- end -}}

{{- define "sbc.securityContext" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
runAsNonRoot: true
capabilities:
  drop: [ALL]
seccompProfile:
  type: RuntimeDefault
{{- end -}}

{{/* Capabilities of the node, as a list in JSON; empty if it needs none. */}}
{{- define "sbc.capabilities" -}}
{{- $given := list -}}
{{- if .Values.kernelMedia.enabled -}}
{{- $given = .Values.kernelMedia.capabilities -}}
{{- end -}}
{{- if eq .Values.cluster.failover "address" -}}
{{/* To put addresses on devices, and to announce them by ARP and neighbour advertisements. */}}
{{- $given = concat $given (list "NET_ADMIN" "NET_RAW") -}}
{{- end -}}
{{- range .Values.interfaces -}}
{{- range .listen -}}
{{- if lt (int (last (splitList ":" .))) 1024 -}}
{{- $given = append $given "NET_BIND_SERVICE" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range include "sbc.servers" . | fromJsonArray -}}
{{- if lt (int .port) 1024 }}{{ $given = append $given "NET_BIND_SERVICE" }}{{ end -}}
{{- end -}}
{{- if $given }}{{ toJson (uniq $given) }}{{ end -}}
{{- end -}}

{{/*
The SIP ports that a pod takes from its node, in JSON, so that the scheduler knows them. Kubernetes merges them by their
numbers: each number stands here once, whatever interfaces and protocols share it.
*/}}
{{- define "sbc.hostPorts" -}}
{{- $taken := list (toString (int .Values.metrics.port)) (toString (int .Values.cluster.port)) -}}
{{- range include "sbc.servers" . | fromJsonArray }}{{ $taken = append $taken (toString (int .port)) }}{{ end -}}
{{- $ports := list -}}
{{- if eq .Values.network.mode "hostNetwork" -}}
{{- range .Values.interfaces -}}
{{- range include "sbc.ports" .listen | fromJsonArray -}}
{{- if not (has .port $taken) -}}
{{- $taken = append $taken .port -}}
{{- $ports = append $ports (dict "name" (printf "sip-%s" .port) "port" .port "protocol" .protocol) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ toJson $ports }}
{{- end -}}

{{/* The value `affinity`, in JSON, and with `topologySpread.nodes: required` the rule for one pod a node. */}}
{{- define "sbc.affinity" -}}
{{- $affinity := deepCopy .Values.affinity -}}
{{- if eq .Values.topologySpread.nodes "required" -}}
{{- $alone := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "sbc.selector" . | fromYaml)) -}}
{{- $pods := default dict $affinity.podAntiAffinity -}}
{{- $rules := append (default list $pods.requiredDuringSchedulingIgnoredDuringExecution) $alone -}}
{{- $_ := set $pods "requiredDuringSchedulingIgnoredDuringExecution" $rules -}}
{{- $_ := set $affinity "podAntiAffinity" $pods -}}
{{- end -}}
{{ toJson $affinity }}
{{- end -}}

{{/* The SIP listeners of an interface, as texts such as `eth0 TCP 5060`, in JSON. */}}
{{- define "sbc.places" -}}
{{- $places := list -}}
{{- range $bind := include "sbc.binds" . | fromJsonArray -}}
{{- range include "sbc.ports" $.listen | fromJsonArray -}}
{{- $places = append $places (printf "%s %s %s" $bind .protocol .port) -}}
{{- end -}}
{{- end -}}
{{ toJson $places }}
{{- end -}}

{{/* Checks of the values that their schema cannot express. */}}
{{- define "sbc.check" -}}
{{- $mode := .Values.network.mode -}}
{{- if and (eq .Values.cluster.failover "address") (eq $mode "pod") -}}
{{- fail "cluster.failover: address needs network.mode hostNetwork or multus: pod addresses cannot move" -}}
{{- end -}}
{{- if ne (eq .Values.cluster.failover "address") (gt (len .Values.cluster.addresses) 0) -}}
{{- fail "cluster.failover: address and cluster.addresses go together" -}}
{{- end -}}
{{- if eq (mod (include "sbc.members" .) 2) 0 -}}
{{- if include "sbc.witness" . | fromJson -}}
{{- fail (printf "witness: beside replicas: %d it lets the cluster survive no more failures: use an even number, such as 2" (int .Values.replicas)) -}}
{{- end -}}
{{- fail (printf "replicas: %d survive no more failures than %d: use an odd number, or set witness.enabled" (int .Values.replicas) (sub (int .Values.replicas) 1)) -}}
{{- end -}}
{{- include "sbc.checkWitness" . -}}
{{- if eq (int .Values.cluster.port) (int .Values.metrics.port) -}}
{{- fail "cluster.port and metrics.port are the same" -}}
{{- end -}}
{{- if regexMatch `(?m)^[ \t]*\[+[ \t]*(cluster\.(join|address)|interface)[ \t]*\]` .Values.config -}}
{{- fail "config: [[interface]], [cluster.join] and [[cluster.address]] are written by the chart; use the values interfaces, replicas and cluster" -}}
{{- end -}}
{{- if (default dict .Values.cluster.cloud).provider -}}
{{- if not .Values.cluster.addresses }}{{ fail "cluster.cloud moves floating addresses: set cluster.addresses" }}{{ end -}}
{{- if lt (int .Values.drain.seconds) 35 }}{{ fail "drain.seconds: a cloud may take 30 s to move an address: give 35 or more" }}{{ end -}}
{{- end -}}
{{- if and .Values.certificates (not (default dict .Values.acme).directory) -}}
{{- fail "certificates: name their authority in acme.directory" -}}
{{- end -}}
{{- range .Values.sysctls -}}
{{- if and (hasPrefix "net." .name) (eq $mode "hostNetwork") -}}
{{- fail (printf "sysctls: %s is the node's own with network.mode hostNetwork: set it there" .name) -}}
{{- end -}}
{{- end -}}
{{- $names := list -}}
{{- $taken := list -}}
{{- $ranges := list -}}
{{- $services := list (printf "%s-peers" (include "sbc.fullname" .)) (printf "%s-metrics" (include "sbc.fullname" .)) -}}
{{- if include "sbc.reachesWitness" . }}{{ $services = append $services (include "sbc.witnessName" .) }}{{ end -}}
{{- range include "sbc.servers" . | fromJsonArray -}}
{{- $place := printf "pod TCP %d" (int .port) -}}
{{- if or (has $place $taken) (has (int .port) (list (int $.Values.cluster.port) (int $.Values.metrics.port))) -}}
{{- fail (printf "%s.port is the port of the cluster, of the metrics or of another server" .name) -}}
{{- end -}}
{{- $taken = append $taken $place -}}
{{- if .service }}{{ $services = append $services (printf "%s-%s" (include "sbc.fullname" $) .name) }}{{ end -}}
{{- end -}}
{{- range $interface := .Values.interfaces -}}
{{- $binds := include "sbc.binds" . | fromJsonArray -}}
{{- if has .name $names -}}
{{- fail (printf "interface %s: there are two of this name" .name) -}}
{{- end -}}
{{- $names = append $names .name -}}
{{- if and .network (ne $mode "multus") -}}
{{- fail (printf "interface %s: network needs network.mode multus" .name) -}}
{{- end -}}
{{- if and (contains "device:" (join " " $binds)) (eq $mode "pod") -}}
{{- fail (printf "interface %s: network.mode pod has only the pod's own device: use bind: pod" .name) -}}
{{- end -}}
{{- $advertise := default dict .advertise -}}
{{- if and (eq (default "bind" $advertise.from) "list") (lt (len (default list $advertise.list)) (int $.Values.replicas)) -}}
{{- fail (printf "interface %s: advertise.list has fewer entries than there are replicas" .name) -}}
{{- end -}}
{{- range include "sbc.places" . | fromJsonArray -}}
{{- if has . $taken -}}
{{- fail (printf "interface %s: another one, or the console or another server, has the same address and port (%s)" $interface.name .) -}}
{{- end -}}
{{- if has (last (splitList " TCP " .)) (list (toString (int $.Values.cluster.port)) (toString (int $.Values.metrics.port))) -}}
{{- fail (printf "interface %s: %s is the port of the cluster or of the metrics" $interface.name .) -}}
{{- end -}}
{{- end -}}
{{- if and (include "sbc.challenged" (list $ .certificates)) (regexMatch `(^| )(tcp|tls|ws|wss):80( |$)` (join " " .listen)) -}}
{{- fail (printf "interface %s: the challenges of its certificate need port 80" .name) -}}
{{- end -}}
{{- $taken = concat $taken (include "sbc.places" . | fromJsonArray) -}}
{{- range .listen -}}
{{- if and (regexMatch "^(tls|wss):" .) (not $interface.tlsSecrets) (not $interface.certificates) (not (regexMatch `(?m)^[ \t]*tls(\.certificates)?[ \t]*=` (default "" $interface.config))) -}}
{{- fail (printf "interface %s: %s needs a certificate: name its Secret in tlsSecrets, or one of certificates" $interface.name .) -}}
{{- end -}}
{{- end -}}
{{- with .media -}}
{{- $first := int (first (splitList "-" .ports)) -}}
{{- $last := int (last (splitList "-" .ports)) -}}
{{- if ge $first $last -}}
{{- fail (printf "interface %s: media.ports: %s does not end after it begins" $interface.name .ports) -}}
{{- end -}}
{{- range $bind := $binds -}}
{{- range $ranges -}}
{{- if and (eq .bind $bind) (le $first (int .last)) (ge $last (int .first)) -}}
{{- fail (printf "interface %s: its media ports are also those of interface %s, which has the same address" $interface.name .name) -}}
{{- end -}}
{{- end -}}
{{- $ranges = append $ranges (dict "name" $interface.name "bind" $bind "first" $first "last" $last) -}}
{{- end -}}
{{- end -}}
{{- if (default dict .service).enabled -}}
{{- range include "sbc.services" (dict "root" $ "interface" $interface) | fromJsonArray -}}
{{- if gt (len .name) 63 -}}
{{- fail (printf "the name of the Service %s has more than 63 characters: shorten the release's or the interface's, or set fullnameOverride" .name) -}}
{{- end -}}
{{- if has .name $services -}}
{{- fail (printf "interface %s: there is another Service %s: rename the interface" $interface.name .name) -}}
{{- end -}}
{{- $services = append $services .name -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
