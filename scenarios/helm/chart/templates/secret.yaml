apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-config
stringData:
{{- range $index, $files := .Values.files }}
{{- range $path, $text := $files }}
  {{ $index }}.{{ base $path }}: {{ quote $text }}
{{- end }}
{{- end }}
