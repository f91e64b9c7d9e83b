{{- $sets := int .Values.statefulSets }}
{{- $replicas := div .Values.replicas $sets }}
{{- range $set := until $sets }}
{{- $name := ternary $.Release.Name (printf "%s-set%d" $.Release.Name $set) (eq $sets 1) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  serviceName: {{ $.Release.Name }}
  replicas: {{ $replicas }}
  ordinals: { start: {{ mul $set $replicas }} }
  podManagementPolicy: Parallel
  minReadySeconds: {{ $.Values.minReadySeconds }}
  selector:
    matchLabels: { app: {{ $.Release.Name }}, set: {{ $name }} }
  template:
    metadata:
      labels: { app: {{ $.Release.Name }}, set: {{ $name }} }
    spec:
      securityContext: { runAsUser: 1000, fsGroup: 1000 }
      initContainers:
        # Creates the signing state on a new volume. The Secret hides the configuration that it writes.
        - name: init
          image: {{ $.Values.image }}
          command: [{{ $.Values.program }}, init, --home, /cometbft]
          volumeMounts:
            - { name: home, mountPath: /cometbft }
      containers:
        - name: node
          image: {{ $.Values.image }}
          command: [{{ $.Values.program }}, start, --home, /cometbft]
          env:
            - name: INDEX
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            # The directory of the configuration is read-only.
            - { name: CMT_P2P_ADDR_BOOK_FILE, value: data/addrbook.json }
          ports:
            - { name: p2p, containerPort: 26656 }
            - { name: rpc, containerPort: 26657 }
          readinessProbe:
            httpGet: { path: /health, port: rpc }
            periodSeconds: 1
          volumeMounts:
            - { name: home, mountPath: /cometbft }
            - { name: config, mountPath: /cometbft/config, subPathExpr: $(INDEX) }
      volumes:
        - name: config
          secret:
            secretName: {{ $.Release.Name }}-config
            items:
              {{- range $index, $files := $.Values.files }}
              {{- range $path, $text := $files }}
              - { key: {{ $index }}.{{ base $path }}, path: {{ $index }}/{{ base $path }} }
              {{- end }}
              {{- end }}
  volumeClaimTemplates:
    - metadata: { name: home }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
{{- end }}
