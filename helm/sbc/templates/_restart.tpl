{{/*
The names of the pods' ConfigMaps. Each ends in a checksum of the part whose change replaces the pods, so a pod that
starts again finds the files of its own revision.
*/}}

{{- define "sbc.configName" -}}
{{ include "sbc.fullname" . }}{{ if .Values.rollOnChange }}-{{ include "sbc.once" (list . "sbc.rolled") | sha256sum | trunc 10 }}{{ end }}
{{- end -}}

{{- define "sbc.filesName" -}}
{{ include "sbc.fullname" . }}-files{{ if .Values.rollOnChange }}-{{ include "sbc.once" (list . "sbc.rolledFiles") | sha256sum | trunc 10 }}{{ end }}
{{- end -}}

{{/* Identifies all that the Job applies, and how. */}}
{{- define "sbc.valuesChecksum" -}}
{{ list (include "sbc.toml" .) .Values.files (default false .Values.acceptLosses) | toJson | sha256sum }}
{{- end -}}

{{/* Identifies the template of a set's pods: (list . TEMPLATE). */}}
{{- define "sbc.podChecksum" -}}
{{ include "sbc.once" . | fromYaml | toJson | sha256sum }}
{{- end -}}

{{/* The headers of the sections that belong to the machine, as a regular expression. */}}
{{- define "sbc.machine" -}}
{{- $whole := "node|interface|certificate|acme|media|dns|cdr|log|transport|stun|registrar.sql|registrar.radius" -}}
{{- $whole = print $whole "|metrics|speech|snmp|admin|control|console|xcap|history|trace|hep|cluster" -}}
{{- printf `^\[+(%s)[].]` $whole -}}
{{- end -}}

{{/*
The configuration without `begin` and `seeds`, which matter only to a pod that joins: scaling and a witness must not restart
pods. With `configuration: cluster` also without the shared sections, comments and empty lines.
*/}}
{{- define "sbc.rolled" -}}
{{- $toml := regexReplaceAll "(?m)^begin = [0-9]+$" (include "sbc.toml" .) "" -}}
{{- $toml = replace (include "sbc.discovery" .) (printf "dns = %s" (include "sbc.peers" . | quote)) $toml -}}
{{- if include "sbc.admin" . | fromJson -}}
{{- $machine := include "sbc.machine" . -}}
{{/* These sections have keys of both parts. */}}
{{- $mixed := dict "sip" "t1|t2|t4" "guard" "kernel|devices|country-file" "registrar" "sql|radius" -}}
{{- $keys := "" -}}
{{- $keeps := true -}}
{{- range splitList "\n" $toml -}}
{{- $line := trim . -}}
{{- if regexMatch `^\[\[?\s*[a-z][a-z0-9. -]*\]\]?\s*(#.*)?$` $line -}}
{{- $keeps = regexMatch $machine (nospace $line) -}}
{{- $keys = get $mixed (regexFind `[a-z0-9.-]+` (nospace $line)) -}}
{{- else if and $keys (regexMatch `^["']?[a-z][a-z0-9."' -]*=` $line) -}}
{{- $keeps = regexMatch (printf `^["']?(%s)["' .=]` $keys) $line -}}
{{/* The further lines of a table or a text may look like keys of the section. */}}
{{- $continues := or (gt (len (splitList "{" $line)) (len (splitList "}" $line))) (regexMatch `"""|'''` $line) -}}
{{- if and $keeps $continues }}{{ $keys = "" }}{{ end -}}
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
{{- $own := include "sbc.once" (list . "sbc.rolled") -}}
{{- $own = print $own (regexFindAll `\b(ca|crl|chain|key|authorities|password-file|users-file)\s*=\s*(\[[^]]*|\S*)` .Values.config -1) -}}
{{- $files = dict -}}
{{- range $name, $text := .Values.files -}}
{{- if regexMatch (printf `files/%s["']` (regexQuoteMeta $name)) $own }}{{ $_ := set $files $name $text }}{{ end -}}
{{- end -}}
{{- end -}}
{{- toJson $files -}}
{{- end -}}
