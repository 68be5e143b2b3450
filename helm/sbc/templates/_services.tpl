{{/*
Kubernetes merges the ports of a Service by their numbers alone, also when Helm or `kubectl apply` sends a change:
where UDP and TCP share a number, adding or removing one of the two loses a port. Such a change needs a Service of
another name. These templates choose the names.
*/}}

{{/* The ports of listeners by number, in JSON. Listeners that share a port, such as tcp and ws, need it once. */}}
{{- define "sbc.ports" -}}
{{- $keys := list -}}
{{- range . -}}
{{- $parts := splitList ":" . -}}
{{- $keys = append $keys (printf "%05d %s" (int (last $parts)) (ternary "0 UDP" "1 TCP" (eq (first $parts) "udp"))) -}}
{{- end -}}
{{ include "sbc.sorted" (uniq $keys) }}
{{- end -}}

{{/* Ports in JSON, from keys of a number, a place among the ports of that number, and a protocol. */}}
{{- define "sbc.sorted" -}}
{{- $ports := list -}}
{{- range sortAlpha . -}}
{{- $parts := splitList " " . -}}
{{- $port := first $parts | atoi | toString -}}
{{- $name := printf "sip-%s-%s" (lower (last $parts)) $port -}}
{{- $ports = append $ports (dict "name" $name "port" $port "protocol" (last $parts)) -}}
{{- end -}}
{{ toJson $ports }}
{{- end -}}

{{/* The existing Service (list . NAME), in JSON: its ports in order, its protocols, whether it has an address. */}}
{{- define "sbc.existing" -}}
{{- $live := lookup "v1" "Service" (first .).Release.Namespace (last .) -}}
{{- $protocols := list -}}
{{- $ports := list -}}
{{- if $live -}}
{{- range $live.spec.ports -}}
{{- $protocols = append $protocols .protocol -}}
{{- $ports = append $ports (dict "name" .name "port" (toString .port)) -}}
{{- end -}}
{{- end -}}
{{- $address := dig "status" "loadBalancer" "ingress" list (default dict $live) -}}
{{ dict "ports" $ports "protocols" (uniq $protocols) "address" (gt (len $address) 0) | toJson }}
{{- end -}}

{{/* Whether the existing ports `from` can become the ports `to` in place: a number that had or gets two of them
must keep both. */}}
{{- define "sbc.changeable" -}}
{{- $lost := "" -}}
{{- range $port := .to -}}
{{- $before := list -}}
{{- range $.from }}{{ if eq .port $port.port }}{{ $before = append $before .name }}{{ end }}{{ end -}}
{{- $after := list -}}
{{- range $.to }}{{ if eq .port $port.port }}{{ $after = append $after .name }}{{ end }}{{ end -}}
{{- $shared := or (gt (len $before) 1) (gt (len $after) 1) -}}
{{- if and $shared (ne (join " " (sortAlpha $before)) (join " " (sortAlpha $after))) -}}
{{- $lost = $port.port -}}
{{- end -}}
{{- end -}}
{{- if not $lost }}true{{ end -}}
{{- end -}}

{{/* Name and ports of a Service, in JSON: the first of `names` that exists and can take the ports, or else the first
that is free. */}}
{{- define "sbc.service" -}}
{{- $free := list -}}
{{- $fitting := list -}}
{{- range $name := .names -}}
{{- $existing := include "sbc.existing" (list $.root $name) | fromJson -}}
{{- if not $existing.ports -}}
{{- $free = append $free (dict "name" $name "ports" $.ports) -}}
{{- else if include "sbc.changeable" (dict "from" $existing.ports "to" $.ports) -}}
{{/* Ports of one number are distinguished by their order, which must stay. */}}
{{- $keys := list -}}
{{- range $port := $.ports -}}
{{- $place := 0 -}}
{{- range $index, $former := $existing.ports }}{{ if eq $former.name $port.name }}{{ $place = $index }}{{ end }}{{ end -}}
{{- $keys = append $keys (printf "%05d %03d %s" (int .port) $place .protocol) -}}
{{- end -}}
{{- $fitting = append $fitting (dict "name" $name "ports" (include "sbc.sorted" $keys | fromJsonArray)) -}}
{{- end -}}
{{- end -}}
{{- if not (concat $fitting $free) -}}
{{- fail (printf "Service %s: Kubernetes cannot change its ports in place. Delete the Service, then repeat the upgrade" (first .names)) -}}
{{- end -}}
{{ first (concat $fitting $free) | toJson }}
{{- end -}}

{{/*
The Services of an interface, in JSON. Without `splitProtocols` there is one, NAME. With `true` there are NAME-udp and
NAME-tcp, with `false` NAME-both. An existing Service keeps its name, and so its address, if it can take the ports:
- Earlier releases had NAME in the place of NAME-udp, or of NAME-tcp where the first listener was not UDP.
- A load balancer that has an address for both protocols is not split.
*/}}
{{- define "sbc.services" -}}
{{- $name := printf "%s-%s" (include "sbc.fullname" .root) .interface.name -}}
{{- $both := printf "%s-both" $name -}}
{{- $listen := .interface.listen -}}
{{- if include "sbc.challenged" (list .root .interface.certificates) }}{{ $listen = append $listen "tcp:80" }}{{ end -}}
{{- $ports := include "sbc.ports" $listen | fromJsonArray -}}
{{- $split := default false .interface.service.splitProtocols -}}
{{- range list $name $both -}}
{{- $existing := include "sbc.existing" (list $.root .) | fromJson -}}
{{- if and $existing.address (gt (len $existing.protocols) 1) -}}
{{- if include "sbc.changeable" (dict "from" $existing.ports "to" $ports) }}{{ $split = false }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $services := list -}}
{{- if $split -}}
{{- $plain := include "sbc.existing" (list .root $name) | fromJson -}}
{{- range $protocol := list "UDP" "TCP" -}}
{{- $part := list -}}
{{- range $ports }}{{ if eq .protocol $protocol }}{{ $part = append $part . }}{{ end }}{{ end -}}
{{- $names := list (printf "%s-%s" $name (lower $protocol)) -}}
{{- if eq (join " " $plain.protocols) $protocol }}{{ $names = append $names $name }}{{ end -}}
{{- if $part -}}
{{- $services = append $services (include "sbc.service" (dict "root" $.root "names" $names "ports" $part) | fromJson) -}}
{{- end -}}
{{- end -}}
{{- else -}}
{{- $names := ternary (list $both $name) (list $name $both) (hasKey .interface.service "splitProtocols") -}}
{{- $services = list (include "sbc.service" (dict "root" .root "names" $names "ports" $ports) | fromJson) -}}
{{- end -}}
{{ toJson $services }}
{{- end -}}
