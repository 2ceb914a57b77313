_format_version: "3.0"

services:
- name: firewall
  url: grpc://127.0.0.1:50052
- name: demo
  url: http://127.0.0.1:8007
  routes:
  - name: demo
    paths: [/demo]
    plugins:
    - name: ext-proc
      config:
        processors:
        - service: firewall
          request_body: buffered
          timeout: 5000
