{{/* The inputs of the checksums whose change replaces the pods. */}}

{{/* The headers of the sections that have keys of the machine, as a regular expression. */}}
{{- define "sbc.machine" -}}
{{- $whole := "node|interface|certificate|acme|media|dns|cdr|log|transport|stun|registrar.sql|registrar.radius" -}}
{{- $whole = print $whole "|metrics|snmp|admin|control|console|history|trace|hep|cluster" -}}
{{- printf `^\[+((%s)[].]|(sip|guard|registrar)\])` $whole -}}
{{- end -}}

{{/*
The configuration without `begin`, which matters only to a new cluster: scaling must not restart pods. With
`configuration: cluster` also without the shared sections, comments and empty lines.
*/}}
{{- define "sbc.rolled" -}}
{{- $toml := regexReplaceAll "(?m)^begin = [0-9]+$" (include "sbc.toml" .) "" -}}
{{- if include "sbc.admin" . | fromJson -}}
{{- $machine := include "sbc.machine" . -}}
{{- $keeps := true -}}
{{- range splitList "\n" $toml -}}
{{- $line := trim . -}}
{{- if hasPrefix "[" $line -}}
{{- if regexMatch `^\[\[?\s*[a-z][a-z0-9. -]*\]\]?\s*(#.*)?$` $line }}{{ $keeps = regexMatch $machine (nospace $line) }}{{ end -}}
{{- end -}}
{{- if and $keeps $line (not (hasPrefix "#" $line)) }}{{ println $line }}{{ end -}}
{{- end -}}
{{- else -}}
{{- $toml -}}
{{- end -}}
{{- end -}}

{{/* The value `files` in JSON. With `configuration: cluster` without those that a version holds. */}}
{{- define "sbc.rolledFiles" -}}
{{- $files := .Values.files -}}
{{- if include "sbc.admin" . | fromJson -}}
{{- $own := include "sbc.rolled" . -}}
{{- $own = print $own (regexFindAll `\b(ca|crl|chain|key|authorities|password-file|users-file)\s*=\s*(\[[^]]*|\S*)` .Values.config -1) -}}
{{- $files = dict -}}
{{- range $name, $text := .Values.files -}}
{{- if regexMatch (printf `files/%s["']` (regexQuoteMeta $name)) $own }}{{ $_ := set $files $name $text }}{{ end -}}
{{- end -}}
{{- end -}}
{{- toJson $files -}}
{{- end -}}
