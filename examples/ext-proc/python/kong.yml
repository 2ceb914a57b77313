_format_version: "3.0"

services:
- name: tenants
  url: grpc://127.0.0.1:50051
- name: demo
  url: http://127.0.0.1:8007
  routes:
  - name: demo
    paths: [/demo]
    plugins:
    - name: ext-proc
      config:
        processors:
        - service: tenants
