{{/*
A fleet is several clusters in one release. Each template of objects runs once for each cluster, with a context of its
own. The front has the release's names and Services, and a cell has `-cell-NAME` behind them.
*/}}

{{/*
The value `fleet` in JSON, or nothing if it is off. `helm upgrade --reuse-values` from an earlier chart brings no defaults
for it. `front` and `frontPeers` are the names of the release's own set and of its pods.
*/}}
{{- define "sbc.fleet" -}}
{{- $given := deepCopy (default dict .Values.fleet) -}}
{{- if $given.enabled -}}
{{- $secret := default (printf "%s-fleet" (include "sbc.fullname" .)) $given.existingSecret -}}
{{- $cells := list (dict "name" "a") (dict "name" "b") -}}
{{- $given = merge $given (dict "front" (include "sbc.fullname" .) "frontPeers" (include "sbc.peers" .)) -}}
{{- merge $given (dict "port" 5090 "keys" (list "key") "secret" $secret "cells" $cells) | toJson -}}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{/* Sets `.clusters`, the context of each cluster. Those of a fleet have `.fleet`, and those of its cells `.cell`. */}}
{{- define "sbc.clusters" -}}
{{- if not (hasKey . "clusters") -}}
{{- $root := pick . "Values" "Release" "Chart" "Capabilities" "Template" "Files" -}}
{{- $clusters := list $root -}}
{{- with $fleet := include "sbc.fleet" . | fromJson -}}
{{- $clusters = list (set (set (omit $root "Values") "fleet" $fleet) "Values" (include "sbc.frontValues" (list $root $fleet) | fromJson)) -}}
{{- range .cells -}}
{{- $cell := set (set (omit $root "Values") "fleet" $fleet) "cell" .name -}}
{{- $clusters = append $clusters (set $cell "Values" (include "sbc.cellValues" (list $root .) | fromJson)) -}}
{{- end -}}
{{- $section := include "sbc.fleetSection" (list $fleet $clusters) -}}
{{- range $clusters -}}
{{- $_ := set .Values "configuration" "cluster" -}}
{{- $_ := set .Values "config" (printf "%s\n%s\n" $root.Values.config $section) -}}
{{- $binds := default (list "pod") (include "sbc.linkAddresses" . | fromJsonArray) -}}
{{- $link := dict "name" "fleet" "isLink" true "bind" $binds "listen" (list (printf "udp:%d" (int $fleet.port))) -}}
{{- if not .cell }}{{ $_ := set $link "config" `mode = "proxy"` }}{{ end -}}
{{- $_ := set .Values "interfaces" (append .Values.interfaces $link) -}}
{{- end -}}
{{- end -}}
{{- include "sbc.checkFleet" $clusters -}}
{{- $_ := set . "clusters" $clusters -}}
{{- end -}}
{{- end -}}

{{/* The values of the front in JSON: (list . FLEET). It has no media. */}}
{{- define "sbc.frontValues" -}}
{{- $root := first . -}}
{{- $fleet := last . -}}
{{- $values := $root.Values | toJson | fromJson -}}
{{- $_ := set $values.kernelMedia "enabled" false -}}
{{- $values = mergeOverwrite $values (default dict $fleet.frontValues) -}}
{{- range $values.interfaces -}}
{{- $_ := set (unset . "media") "config" (printf "mode = \"proxy\"\n%s" (default "" .config)) -}}
{{- /* Peers keep Record-Route for a whole call, so it must not name a pod's address. */ -}}
{{- $isOfPod := and (eq (include "sbc.binds" .) `["pod"]`) (ne $values.network.mode "hostNetwork") -}}
{{- if and $isOfPod (eq (default "bind" (default dict .advertise).from) "bind") -}}
{{- $_ := set . "advertise" (dict "from" "literal" "value" (include "sbc.frontHost" (list $root $fleet .))) -}}
{{- end -}}
{{- end -}}
{{ toJson $values }}
{{- end -}}

{{/* The host by which the peers of an interface reach any pod of the front: (list . FLEET INTERFACE). */}}
{{- define "sbc.frontHost" -}}
{{- $root := first . -}}
{{- $fleet := index . 1 -}}
{{- $service := default dict (last .).service -}}
{{- if and $service.enabled (eq (default "ClusterIP" $service.type) "ClusterIP") (not $service.splitProtocols) -}}
{{- $name := (include "sbc.services" (dict "root" $root "interface" (last .)) | fromJsonArray | first).name -}}
{{- printf "%s.%s.svc.%s" $name $root.Release.Namespace $root.Values.clusterDomain -}}
{{- else -}}
{{- /* Each interface has its own ports. */ -}}
{{- regexReplaceAll `^([^:]*|\[.*\]):[0-9]+$` (default $fleet.frontPeers $fleet.address) "${1}" -}}
{{- end -}}
{{- end -}}

{{/* The values of a cell in JSON: (list . CELL). The front has the Services, the certificates, the public addresses and the console. */}}
{{- define "sbc.cellValues" -}}
{{- $root := first . -}}
{{- $cell := last . -}}
{{- $values := $root.Values | toJson | fromJson -}}
{{- $name := printf "%s-cell-%s" (include "sbc.fullname" $root) $cell.name -}}
{{- if gt (len $name) 52 }}{{ fail (printf "fleet.cells: %s has more than 52 characters: shorten the cell's name, or set fullnameOverride" $name) }}{{ end -}}
{{- $_ := set $values "fullnameOverride" $name -}}
{{- $_ := set $values "nameOverride" (printf "%s-cell-%s" (include "sbc.name" $root | trunc 32) $cell.name) -}}
{{- if $values.serviceAccount.name }}{{ $_ := set $values.serviceAccount "create" false }}{{ end -}}
{{- range list "prometheusRule" "dashboard" }}{{ $_ := set (get $values.metrics .) "enabled" false }}{{ end -}}
{{- $_ := set $values "certificates" list -}}
{{- with $values.control }}{{ if .certificateName }}{{ $_ := set . "enabled" false }}{{ end }}{{ end -}}
{{- if dig "fleet" "frontValues" "console" "enabled" (dig "console" "enabled" false $values) $values -}}
{{- $_ := set $values "history" (set (default dict $values.history) "enabled" true) -}}
{{- end -}}
{{- with $values.console }}{{ $_ := set . "enabled" false }}{{ end -}}
{{- range $interface := $values.interfaces -}}
{{- $plain := list -}}
{{- range .listen }}{{ if regexMatch "^(udp|tcp):" . }}{{ $plain = append $plain . }}{{ end }}{{ end -}}
{{- $_ := set . "listen" (default (list (regexReplaceAll "^[a-z]+" (first .listen) "udp")) $plain) -}}
{{- $_ := set . "config" (regexReplaceAll `(?m)^[ \t]*(tls|websocket|proxy-protocol)\b.*$` (default "" .config) "") -}}
{{- range list "service" "tlsSecrets" "certificates" }}{{ $_ := unset $interface . }}{{ end -}}
{{- if has (default dict .advertise).from (list "literal" "list") }}{{ $_ := unset . "advertise" }}{{ end -}}
{{- end -}}
{{ mergeOverwrite $values (default dict $cell.values) | toJson }}
{{- end -}}

{{/* The floating addresses of a cluster's link in JSON: the first of each group. Without any, it uses those of the pods. */}}
{{- define "sbc.linkAddresses" -}}
{{- $first := dict -}}
{{- range reverse .Values.cluster.addresses }}{{ $_ := set $first (toString (int (default 1 .group))) .address }}{{ end -}}
{{ values $first | sortAlpha | toJson }}
{{- end -}}

{{/* The host and port that cells write into Contact for an interface of the front: (list ADDRESS INTERFACE). */}}
{{- define "sbc.contactAddress" -}}
{{- $interface := last . -}}
{{- $host := regexReplaceAll `^([^:]*|\[.*\]):[0-9]+$` (first .) "${1}" -}}
{{- $bind := include "sbc.binds" $interface | fromJsonArray | first -}}
{{- $advertise := default dict $interface.advertise -}}
{{- if eq (default "bind" $advertise.from) "literal" -}}
{{- $host = $advertise.value -}}
{{- else if not (or (ne (default "bind" $advertise.from) "bind") (eq $bind "pod") (hasPrefix "device:" $bind) (regexMatch "tls:|wss:" (join " " $interface.listen))) -}}
{{- $host = $bind -}}
{{- end -}}
{{- $listener := first $interface.listen -}}
{{- if regexMatch `^[^[].*:.*:|^::` $host }}{{ $host = printf "[%s]" $host }}{{ end -}}
{{- if or (regexMatch `:[0-9]+$` $host) (has $listener (list "udp:5060" "tcp:5060" "tls:5061")) -}}
{{- $host -}}
{{- else -}}
{{- printf "%s:%s" $host (last (splitList ":" $listener)) -}}
{{- end -}}
{{- end -}}

{{/* The section that all clusters share: (list FLEET CLUSTERS). */}}
{{- define "sbc.fleetSection" -}}
{{- $fleet := first . -}}
{{- $peers := list -}}
{{- range last . -}}
{{- $peers = append $peers (default (list (include "sbc.peers" .)) (include "sbc.linkAddresses" . | fromJsonArray)) -}}
{{- end -}}
{{- $addresses := deepCopy (default dict $fleet.addresses) -}}
{{- $keys := list -}}
{{- range $fleet.keys }}{{ $keys = append $keys (printf "${file:/etc/sbc/fleet/%s}" .) }}{{ end -}}
[fleet]
key = {{ toJson $keys }}
address = {{ default (first (first $peers)) $fleet.address | quote }}
{{- range $interface := (first (last .)).Values.interfaces }}
{{- $isInAll := true }}
{{- range last $ }}
{{- $names := list }}
{{- range .Values.interfaces }}{{ $names = append $names .name }}{{ end }}
{{- $isInAll = and $isInAll (has $interface.name $names) }}
{{- end }}
{{- if and $isInAll (not (hasKey $addresses .name)) }}
{{- $_ := set $addresses .name (include "sbc.contactAddress" (list (default (first (first $peers)) $fleet.address) .)) }}
{{- end }}
{{- end }}
{{- range $name, $address := $addresses }}
addresses.{{ quote $name }} = {{ quote $address }}
{{- end }}
front = {{ first $peers | toJson }}
{{- range $index, $cell := $fleet.cells }}

[[fleet.cell]]
name = {{ quote .name }}
peers = {{ index $peers (add1 $index) | toJson }}
weight = {{ int (default 1 .weight) }}
tenants = {{ default list .tenants | toJson }}
{{- end }}
{{- end -}}

{{/* The file for `sbcctl --fleet` and the console, from the clusters. */}}
{{- define "sbc.fleetFile" -}}
# Written by the chart.
ca = "admin/ca.crt"
cert = "admin/tls.crt"
key = "admin/tls.key"
server-name = {{ quote (first .).fleet.frontPeers }}
{{- range $cluster := . }}
{{- $port := int (include "sbc.admin" . | fromJson).port }}

[[{{ ternary "cell" "front" (hasKey . "cell") }}]]
name = {{ default "front" .cell | quote }}
nodes = [
{{- range until (int (include "sbc.replicas" .)) }}
  "https://{{ include "sbc.fullname" $cluster }}-{{ . }}.{{ include "sbc.peers" $cluster }}:{{ $port }}",
{{- end }}
]
{{- end }}
{{- end -}}

{{- define "sbc.checkFleet" -}}
{{- $front := first . -}}
{{- with include "sbc.once" (list $front "sbc.liveToml") -}}
{{- if ne (contains "${file:/etc/sbc/fleet/" .) (hasKey $front "fleet") -}}
{{- fail "fleet.enabled: the pods of this release would lose their calls and their data would not move: install a new release" -}}
{{- end -}}
{{- end -}}
{{- $names := list -}}
{{- $addresses := list -}}
{{- range $cluster := rest . -}}
{{- if has .cell $names }}{{ fail (printf "fleet.cells: there are two of the name %s" .cell) }}{{ end -}}
{{- if eq .cell "front" }}{{ fail "fleet.cells: the name front is that of the front" }}{{ end -}}
{{- if ne (include "sbc.admin" . | fromJson).secret (include "sbc.admin" $front | fromJson).secret -}}
{{- fail "admin.existingSecret: the front and all cells need the same one" -}}
{{- end -}}
{{- $names = append $names .cell -}}
{{- range .Values.cluster.addresses -}}
{{- if or (has . $front.Values.cluster.addresses) (has .address $addresses) -}}
{{- fail (printf "fleet.cells: %s needs floating addresses of its own in `values`" $cluster.cell) -}}
{{- end -}}
{{- $addresses = append $addresses .address -}}
{{- end -}}
{{- end -}}
{{- end -}}
