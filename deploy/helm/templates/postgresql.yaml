{{- define "kong.postgresql.name" -}}
{{- printf "%s-postgresql" .Release.Name | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{/* Where the password of the database is. */}}
{{- define "kong.postgresql.password" -}}
{{- with include "kong.reference" .Values.env.pg_password -}}
{{- . -}}
{{- else -}}
{{- $secret := .Values.postgresql.auth.existingSecret | default (include "kong.postgresql.name" .) -}}
{{- include "kong.secret" (list $secret "password") -}}
{{- end -}}
{{- end -}}

{{- if .Values.postgresql.enabled }}
{{- $name := include "kong.postgresql.name" . }}
{{- $namespace := include "kong.namespace" . }}
{{- $labels := printf "app.kubernetes.io/name: postgresql\napp.kubernetes.io/instance: %s" (quote .Release.Name) }}
{{- with .Values.postgresql }}
{{- if not (or .auth.existingSecret (include "kong.reference" $.Values.env.pg_password)) }}
{{- with $password := or .auth.password $.Values.env.pg_password (include "kong.generatedSecret" (list $ $name "password")) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ $namespace }}
  labels:
    {{- $labels | nindent 4 }}
data:
  password: {{ include "kong.text" $password | b64enc }}
---
{{- end }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ $namespace }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  selector:
    {{- $labels | nindent 4 }}
  ports:
    - {name: postgresql, port: 5432}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ $namespace }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  serviceName: {{ $name }}
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- /* 999 is the user `postgres` of the official image. */}}
      {{- $security := dict "runAsNonRoot" true "runAsUser" 999 "runAsGroup" 999 "fsGroup" 999 "seccompProfile" (dict "type" "RuntimeDefault") }}
      {{- include "kong.securityContext" (list $ $security 999) | nindent 6 }}
      containers:
        - name: postgresql
          image: {{ list .image.registry (printf "%s:%s" .image.repository (include "kong.text" .image.tag)) | compact | join "/" }}{{ with .image.digest }}@{{ . }}{{ end }}
          env:
            - name: POSTGRES_USER
              {{- include "kong.variable" ($.Values.env.pg_user | default .auth.username) | nindent 14 }}
            - name: POSTGRES_DB
              {{- include "kong.variable" ($.Values.env.pg_database | default .auth.database) | nindent 14 }}
            - name: POSTGRES_PASSWORD
              {{- include "kong.postgresql.password" $ | nindent 14 }}
            # PostgreSQL creates this directory for itself alone.
            - name: PGDATA
              value: /var/lib/postgresql/data/pgdata
          ports:
            - {name: postgresql, containerPort: 5432}
          readinessProbe:
            exec:
              command: [sh, -c, 'pg_isready -h 127.0.0.1 -U "$POSTGRES_USER" -d "$POSTGRES_DB"']
            periodSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          resources:
            {{- toYaml .primary.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql/data}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .primary.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "kong.volumeSize" (list $ $name "postgresql.primary.persistence.size" .primary.persistence.size) }}
{{- end }}
{{- end }}
