{{/*
The node's configuration. The chart writes some keys of some sections. If the value `config` has such a section too,
the chart adds its keys there, because TOML allows each section only once.
*/}}

{{/* The Secret with the keys for the storage of recordings; empty if they are not moved. */}}
{{- define "sbc.s3Secret" -}}
{{- $recording := default dict .Values.recording -}}
{{- $s3 := default dict $recording.s3 -}}
{{- if and $recording.enabled $s3.url }}{{ required "recording.s3.existingSecret is needed" $s3.existingSecret }}{{ end -}}
{{- end -}}

{{/* A quantity of Kubernetes, as the schema allows it, in MiB. */}}
{{- define "sbc.mebibytes" -}}
{{- $unit := regexFind "[A-Za-z]+$" . -}}
{{- $bytes := float64 (trimSuffix $unit .) -}}
{{- $power := get (dict "" 0 "k" 1 "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (trimSuffix "i" $unit) -}}
{{- range until $power }}{{ $bytes = mulf $bytes (ternary 1024 1000 (hasSuffix "i" $unit)) }}{{ end -}}
{{- int64 (divf $bytes 1048576) -}}
{{- end -}}

{{/*
The size of one of a pod's 31 CDR files in bytes; empty if the node's default fits. Without `cdr.maxMebibytes` they get a
third of the room that the log, the history and the recordings leave, because the copies of CDRs may take twice as much.
*/}}
{{- define "sbc.cdrFileBytes" -}}
{{- $cluster := .Values.cluster -}}
{{- $volume := int64 (include "sbc.mebibytes" (ternary $cluster.persistence.size $cluster.sizeLimit $cluster.persistence.enabled)) -}}
{{- $room := sub $volume (min 640 (div $volume 2)) -}}
{{- $history := default dict .Values.history -}}
{{- if or $history.enabled (include "sbc.console" . | fromJson) }}{{ $room = sub $room (default 512 $history.maxMebibytes) }}{{ end -}}
{{- $recording := default dict .Values.recording -}}
{{- if and $recording.enabled (not $recording.existingClaim) }}{{ $room = sub $room (default 0 $recording.maxMebibytes) }}{{ end -}}
{{- $share := max (div $room 3) (div $volume 16) 1 -}}
{{- if .Values.cdr.maxMebibytes -}}
{{- div (mul .Values.cdr.maxMebibytes 1048576) 31 -}}
{{- else if and (lt $share 3100) (not (regexMatch `(?m)^[ \t]*keep[ \t]*=` .Values.config)) -}}
{{- div (mul $share 1048576) 31 -}}
{{- end -}}
{{- end -}}

{{/* The keys of a web server's certificate, in JSON: (list SECTION VALUES). */}}
{{- define "sbc.certificateKeys" -}}
{{- $section := first . -}}
{{- with last . -}}
{{- if eq (empty .tlsSecret) (empty .certificateName) -}}
{{- fail (printf "%[1]s: it needs one certificate: set %[1]s.tlsSecret or %[1]s.certificateName" $section) -}}
{{- else if .certificateName -}}
{{- list (dict "key" "certificate-name" "value" (quote .certificateName) "fixed" (printf "%s.certificateName" $section)) | toJson -}}
{{- else -}}
{{- $fixed := printf "%s.tlsSecret" $section -}}
{{- list (dict "key" "certificate" "value" (printf "tls/%s/tls.crt" .tlsSecret | quote) "fixed" $fixed)
  (dict "key" "key" "value" (printf "tls/%s/tls.key" .tlsSecret | quote) "fixed" $fixed) | toJson -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The chart's keys by section, as lines of JSON. `fixed` says which value sets what `config` may not. */}}
{{- define "sbc.keys" -}}
{{- $peers := include "sbc.peers" . -}}
{{- $podAddress := include "sbc.bracketed" (dict "family" .Values.ipFamily "address" "${POD_IP}") -}}
{{/* In the node's network the host name is not the pod's. */}}
{{- $node := list
  (dict "key" "name" "value" ("${POD_NAME}" | quote) "fixed" "the pod's name")
  (dict "key" "drain-time" "value" (printf "%ds" (int .Values.drain.hangupAfterSeconds) | quote) "fixed" "drain.hangupAfterSeconds") -}}
{{- with .cell }}{{ $node = append $node (dict "key" "cell" "value" (quote .) "fixed" "fleet.cells") }}{{ end -}}
{{- $admin := list (dict "key" "socket" "value" ("/run/sbc/admin.sock" | quote) "fixed" "the chart") -}}
{{- with include "sbc.admin" . | fromJson -}}
{{- $node = append $node (dict "key" "configuration" "value" (quote "cluster") "fixed" "the value configuration") -}}
{{- $files := `{ ca = "admin/ca.crt", certificate = "admin/tls.crt", key = "admin/tls.key" }` -}}
{{- $admin = concat $admin (list
  (dict "key" "listen" "value" (printf "%s:%d" $podAddress (int .port) | quote) "fixed" "admin.port")
  (dict "key" "tls" "value" $files "fixed" "admin.existingSecret")) -}}
{{- end -}}
{{- $scraped := list (dict "key" "listen" "value" (printf "%s:%d" $podAddress (int .Values.metrics.port) | quote) "fixed" "metrics.port") -}}
{{- $log := list (dict "key" "level" "value" (quote .Values.log.level)) (dict "key" "format" "value" (quote .Values.log.format)) -}}
{{- $cdr := list -}}
{{- if .Values.cdr.enabled -}}
{{- $cdr = list (dict "key" "file" "value" (quote .Values.cdr.file)) -}}
{{- with include "sbc.cdrFileBytes" . }}{{ $cdr = append $cdr (dict "key" "rotate-bytes" "value" .) }}{{ end -}}
{{- end -}}
{{- $any := ternary "[::]" "0.0.0.0" (eq .Values.ipFamily "IPv6") -}}
{{/* `kubectl port-forward` connects to the pod's loopback address. In the other modes, further addresses may be public. */}}
{{- $webAddress := ternary $podAddress $any (ne .Values.network.mode "pod") -}}
{{- $console := list -}}
{{- with include "sbc.console" . | fromJson -}}
{{- $console = list (dict "key" "listen" "value" (printf "%s:%d" $webAddress (int .port) | quote) "fixed" "console.port") -}}
{{- $console = concat $console (include "sbc.certificateKeys" (list "console" .) | fromJsonArray) -}}
{{- if .accountsSecret }}{{ $console = append $console (dict "key" "accounts" "value" (quote "console/accounts") "fixed" "console.accountsSecret") }}{{ end -}}
{{- if .url }}{{ $console = append $console (dict "key" "url" "value" (quote .url)) }}{{ end -}}
{{- if and $.fleet (not $.cell) }}{{ $console = append $console (dict "key" "fleet" "value" (quote "fleet.toml")) }}{{ end -}}
{{- end -}}
{{- $control := list -}}
{{- with include "sbc.control" . | fromJson -}}
{{- $control = list (dict "key" "listen" "value" (printf "%s:%d" $webAddress (int .port) | quote) "fixed" "control.port") -}}
{{- $control = concat $control (include "sbc.certificateKeys" (list "control" .) | fromJsonArray) -}}
{{- end -}}
{{/* A cell has all of `config`, and with it the sections for the front's servers. `listen` is required there, so it serves them on loopback. */}}
{{- if and .cell (not $console) (regexMatch `(?m)^[ \t]*\[[ \t]*console\b` .Values.config) -}}
{{- $console = list (dict "key" "listen" "value" (printf "127.0.0.1:%d" (int (default 8443 (default dict .Values.console).port)) | quote)) -}}
{{- end -}}
{{- if and .cell (not $control) (regexMatch `(?m)^[ \t]*\[[ \t]*control\b` .Values.config) -}}
{{- $control = list (dict "key" "listen" "value" (printf "127.0.0.1:%d" (int (default 8444 (default dict .Values.control).port)) | quote)) -}}
{{- end -}}
{{- $acme := list -}}
{{- $authority := default dict .Values.acme -}}
{{- if $authority.directory -}}
{{- range $key, $value := dict "directory" $authority.directory "contact" $authority.contact "accept-terms" $authority.acceptTerms -}}
{{- if $value }}{{ $acme = append $acme (dict "key" $key "value" (toJson $value)) }}{{ end -}}
{{- end -}}
{{- with include "sbc.acme" . | fromJson -}}
{{- $acme = append $acme (dict "key" "listen" "value" (printf "%s:%d" $any (int .port) | quote) "fixed" "acme.port") -}}
{{- end -}}
{{- end -}}
{{- $cloud := list -}}
{{- $provider := default dict .Values.cluster.cloud -}}
{{- if $provider.provider -}}
{{- range $key, $value := pick $provider "provider" "region" "url" -}}
{{- if $value }}{{ $cloud = append $cloud (dict "key" $key "value" (quote $value) "fixed" (printf "cluster.cloud.%s" $key)) }}{{ end -}}
{{- end -}}
{{- with include "sbc.probe" . | fromJson -}}
{{- $cloud = append $cloud (dict "key" "listen" "value" (printf "%s:%d" $any (int .port) | quote) "fixed" "cluster.cloud.port") -}}
{{- end -}}
{{- end -}}
{{- $history := list -}}
{{- $kept := default dict .Values.history -}}
{{- if or $kept.enabled $console -}}
{{- $history = list
  (dict "key" "directory" "value" (quote "/var/lib/sbc/history"))
  (dict "key" "days" "value" (toString (int (default 30 $kept.days))))
  (dict "key" "max-bytes" "value" (toString (mul (int (default 512 $kept.maxMebibytes)) 1048576))) -}}
{{- end -}}
{{- $recording := list -}}
{{- $s3 := list -}}
{{- $recorded := default dict .Values.recording -}}
{{- if $recorded.enabled -}}
{{- $recording = list (dict "key" "directory" "value" (quote "/var/lib/sbc/recordings")) -}}
{{- with $recorded.days }}{{ $recording = append $recording (dict "key" "days" "value" (toString (int .))) }}{{ end -}}
{{- with $recorded.maxMebibytes }}{{ $recording = append $recording (dict "key" "max-bytes" "value" (toString (mul (int .) 1048576))) }}{{ end -}}
{{/* The default is left out: a pod of an earlier release that restarts during an update reads this file too. */}}
{{- $free := int (dig "alarmFreePercent" 10 $recorded) -}}
{{- if ne $free 10 }}{{ $recording = append $recording (dict "key" "alarm-free-percent" "value" (toString $free)) }}{{ end -}}
{{- end -}}
{{- if include "sbc.s3Secret" . -}}
{{- if or $recorded.days $recorded.maxMebibytes }}{{ fail "recording.s3: set days and size in a lifecycle rule of the bucket" }}{{ end -}}
{{- with $recorded.s3 -}}
{{- $s3 = list
  (dict "key" "url" "value" (quote .url)) (dict "key" "bucket" "value" (quote (required "recording.s3.bucket is needed" .bucket)))
  (dict "key" "access-key" "value" (quote "${file:/etc/sbc/s3/access-key}") "fixed" "recording.s3.existingSecret")
  (dict "key" "secret-key" "value" (quote "${file:/etc/sbc/s3/secret-key}") "fixed" "recording.s3.existingSecret") -}}
{{- range $key, $value := pick . "region" "prefix" "ca" -}}
{{- if $value }}{{ $s3 = append $s3 (dict "key" $key "value" (quote $value)) }}{{ end -}}
{{- end -}}
{{- if .virtualHost }}{{ $s3 = append $s3 (dict "key" "virtual-host" "value" "true") }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $media := list -}}
{{- if not .Values.kernelMedia.enabled }}{{ $media = list (dict "key" "kernel" "value" (quote "off")) }}{{ end -}}
{{- $trace := list -}}
{{- with .Values.tracing -}}
{{- if .endpoint -}}
{{- $trace = list (dict "key" "endpoint" "value" (quote .endpoint)) (dict "key" "sample" "value" (printf "%.6f" (float64 .sample))) -}}
{{- if .ca }}{{ $trace = append $trace (dict "key" "ca" "value" (quote .ca)) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $hep := list -}}
{{- with .Values.hep -}}
{{- if .collector -}}
{{- $hep = list
  (dict "key" "collector" "value" (quote .collector)) (dict "key" "transport" "value" (quote .transport))
  (dict "key" "sample" "value" (printf "%.6f" (float64 .sample)))
  (dict "key" "capture-id" "value" (toString (int .captureId))) -}}
{{- end -}}
{{- end -}}
{{- $cluster := list
  (dict "key" "data" "value" (quote "/var/lib/sbc/cluster") "fixed" "the chart")
  (dict "key" "listen" "value" (printf "%s:%d" $any (int .Values.cluster.port) | quote) "fixed" "cluster.port")
  (dict "key" "advertise" "value" (printf "${POD_NAME}.%s" $peers | quote) "fixed" "the chart")
  (dict "key" "failover" "value" (quote .Values.cluster.failover) "fixed" "cluster.failover")
  (dict "key" "on-quorum-loss" "value" (quote .Values.cluster.onQuorumLoss) "fixed" "cluster.onQuorumLoss") -}}
{{- if .Values.cluster.balance }}{{ $cluster = append $cluster (dict "key" "balance" "value" "true") }}{{ end -}}
{{- with .Values.cluster.handover }}{{ $cluster = append $cluster (dict "key" "handover" "value" (quote .) "fixed" "cluster.handover") }}{{ end -}}
{{ dict "node" $node "admin" $admin "metrics" $scraped "log" $log "cdr" $cdr "history" $history "console" $console "control" $control "recording" $recording "recording.s3" $s3 "media" $media "trace" $trace "hep" $hep "acme" $acme "cluster" $cluster "cluster.cloud" $cloud | toJson }}
{{- end -}}

{{/* The chart's sections, and `config` with the chart's keys in those that both have; in JSON. */}}
{{- define "sbc.sections" -}}
{{- $config := replace "\r\n" "\n" .Values.config -}}
{{- $own := list -}}
{{- $keys := include "sbc.keys" . | fromJson -}}
{{- range $section := list "node" "admin" "metrics" "log" "cdr" "history" "console" "control" "recording" "recording.s3" "media" "trace" "hep" "acme" "cluster" "cluster.cloud" -}}
{{- $header := printf `(?m)^[ \t]*\[[ \t]*%s[ \t]*\][ \t\r]*(#.*)?$` $section -}}
{{- $given := regexFind (printf `(?ms)^[ \t]*\[[ \t]*%s[ \t]*\].*?(^[ \t]*\[|\z)` $section) $config -}}
{{- $lines := list (printf "[%s]" $section) -}}
{{- range get $keys $section -}}
{{- if not (regexMatch (printf `(?m)^[ \t]*%s[ \t]*=` .key) $given) -}}
{{- $lines = append $lines (printf "%s = %s" .key .value) -}}
{{- else if .fixed -}}
{{- fail (printf "config: [%s] %s is set by %s" $section .key .fixed) -}}
{{- end -}}
{{- end -}}
{{- if $given -}}
{{- $config = regexReplaceAllLiteral $header $config (join "\n" $lines) -}}
{{- else if gt (len $lines) 1 -}}
{{- $own = append $own (join "\n" $lines) -}}
{{- end -}}
{{- end -}}
{{ dict "own" (join "\n\n" $own) "config" $config | toJson }}
{{- end -}}

{{/* The number of nodes and witnesses. */}}
{{- define "sbc.members" -}}
{{ add (int .Values.replicas) (ternary 0 1 (empty (include "sbc.witness" . | fromJson))) }}
{{- end -}}

{{/*
The key by which a node finds the members. No Service has both the nodes and the witness, so each pod is named then: a
witness that has the data must keep nodes that have lost theirs from founding a second cluster.
*/}}
{{- define "sbc.discovery" -}}
{{- $peers := include "sbc.peers" . -}}
{{- if include "sbc.witness" . | fromJson -}}
{{- $seeds := list -}}
{{- range until (int .Values.replicas) }}{{ $seeds = append $seeds (printf "%s-%d.%s" (include "sbc.fullname" $) . $peers) }}{{ end -}}
seeds = {{ append $seeds (include "sbc.witnessHost" .) | toJson }}
{{- else -}}
dns = {{ quote $peers }}
{{- end -}}
{{- end -}}

{{- define "sbc.toml" -}}
{{- $sections := include "sbc.once" (list . "sbc.sections") | fromJson -}}
# Written by the chart.
{{ $sections.own }}
{{- range $index, $interface := .Values.interfaces }}
{{- $where := dict "interface" $interface "index" $index "family" $.Values.ipFamily }}
{{- $advertise := include "sbc.advertise" $where }}

[[interface]]
name = {{ .name | quote }}
{{- with .realm }}
realm = {{ . | quote }}
{{- end }}
listen = [
{{- range $bind := include "sbc.binds" . | fromJsonArray }}
{{- range $interface.listen }}
{{- $parts := splitList ":" . }}
  "{{ index $parts 0 }}://{{ include "sbc.host" (dict "family" $.Values.ipFamily "bind" $bind) }}:{{ index $parts 1 }}",
{{- end }}
{{- end }}
]
{{- with $advertise }}
advertise = {{ . | quote }}
{{- end }}
{{- with .media }}
media.ports = {{ .ports | quote }}
{{- end }}
{{- if or .tlsSecrets .certificates }}
tls.certificates = [
{{- range .tlsSecrets }}
  { chain = "tls/{{ . }}/tls.crt", key = "tls/{{ . }}/tls.key" },
{{- end }}
{{- range .certificates }}
  { name = {{ quote . }} },
{{- end }}
]
{{- end }}
{{- with .config }}
{{ trim . }}
{{- end }}
{{- end }}
{{- range .Values.certificates }}

[[certificate]]
{{- range $key, $value := . }}
{{ kebabcase $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- range .Values.cluster.addresses }}

[[cluster.address]]
address = {{ .address | quote }}
device = {{ .device | quote }}
group = {{ int (default 1 .group) }}
{{- range $key, $value := pick . "advertise" "routeTables" }}
{{ kebabcase $key }} = {{ toJson $value }}
{{- end }}
{{- if kindIs "string" .prefer }}
prefer = {{ .prefer | quote }}
{{- else if hasKey . "prefer" }}
prefer = "{{ include "sbc.fullname" $ }}-{{ int .prefer }}"
{{- end }}
{{- end }}

[cluster.join]
key-file = "/etc/sbc/join/join-key"
begin = {{ include "sbc.members" . }}
{{ include "sbc.discovery" . }}

# From the values.
{{ $sections.config }}
{{- end -}}

{{/* The value `files` in JSON. Each line ends with LF, and the last is not empty. */}}
{{- define "sbc.files" -}}
{{- $files := dict -}}
{{- range $name, $text := .Values.files -}}
{{- $_ := set $files $name (regexReplaceAll `\n*$` (replace "\r\n" "\n" $text) "\n") -}}
{{- end -}}
{{ toJson $files }}
{{- end -}}

{{/*
Refuses a file that is not TOML, also where no hook runs first. Helm has a parser from 3.17 on, and `tpl` hides its name
from earlier releases. A parser of TOML 1.0 must not judge the forms that 1.1 has added.
*/}}
{{- define "sbc.checkSyntax" -}}
{{- if semverCompare ">=3.17.0-0" (default "v3.0.0" .Capabilities.HelmVersion.Version) -}}
{{- $error := `{{ get (fromToml .text) "Error" }}` -}}
{{- $isOld := tpl $error (dict "text" "a = {b = 1,}" "Template" .Template) -}}
{{- $added := `\{[^}\n]*\n|\{[^\n]*,[ \t\r]*(#.*)?\n|,\s*\}|\\[ex]` -}}
{{- range $name, $text := dict "config" .Values.config "the pods' file" (include "sbc.toml" .) -}}
{{- if not (and $isOld (regexMatch $added $text)) -}}
{{- with tpl $error (dict "text" $text "Template" $.Template) }}{{ fail (printf "%s is not TOML: %s" $name .) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
