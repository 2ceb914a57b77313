# Settings and files for nginx, as people bring them from Kong.

body-size:
  files:
    kong.conf: nginx_proxy_client_max_body_size = 1k
  requests:
    small: {body: hello}
    large: {body_size: 2000}

prepared-file:
  before: [prepare, -p, <folder>/prefix]
  arguments: [--nginx-conf, <folder>/prefix/nginx.conf]
  requests: {get: {}}

server-for-files:
  arguments: [--nginx-conf, <folder>/nginx.template]
  files:
    nginx.template: |
      worker_processes ${{NGINX_WORKER_PROCESSES}};
      daemon ${{NGINX_DAEMON}};
      pid pids/nginx.pid;
      error_log logs/error.log ${{LOG_LEVEL}};
      events {
        multi_accept on;
      }
      http {
        include 'nginx-kong.conf';
        server {
          listen 127.0.0.1:9464;
          location / {
            root /var/www/html;
            index index.html;
          }
        }
      }
  requests: {get: {}}

map-for-a-log:
  files:
    kong.conf: nginx_http_include = <folder>/log.conf
    log.conf: |
      map $status $is_failure {
        ~^[23] 0;
        default 1;
      }
      log_format failures '$remote_addr $status $is_failure';
  requests: {get: {}}

trusted-certificate:
  files:
    kong.conf: nginx_proxy_lua_ssl_trusted_certificate = <certificates>/ca.crt
  requests: {get: {}}

real-ip:
  files:
    kong.conf: nginx_proxy_set_real_ip_from = 127.0.0.0/8
  kong.yml:
    plugins: [{name: ip-restriction, config: {deny: [203.0.113.9]}}]
  requests:
    direct: {}
    denied: {headers: {X-Real-IP: 203.0.113.9}}

included-header:
  files:
    kong.conf: nginx_proxy_include = <folder>/headers.conf
    headers.conf: add_header X-Frame-Options DENY always;
  requests: {get: {}}

hidden-header:
  environment: {KONG_NGINX_PROXY_PROXY_HIDE_HEADER: X-Powered-By}
  requests: {get: {}}

cleared-header:
  environment: {KONG_NGINX_PROXY_MORE_CLEAR_HEADERS: X-Powered-By}
  requests: {get: {}}

tuning:
  files:
    kong.conf: |
      nginx_http_client_max_body_size = 1k
      nginx_http_keepalive_timeout = 75s
      nginx_proxy_proxy_buffer_size = 128k
      nginx_proxy_proxy_buffers = 4 256k
      nginx_proxy_add_header = Strict-Transport-Security "max-age=31536000" always
      nginx_proxy_gzip = on
      nginx_proxy_gzip_min_length = 1
      nginx_proxy_gzip_types = application/json
      nginx_proxy_proxy_next_upstream = error timeout http_503
  requests:
    compressed: {headers: {Accept-Encoding: gzip}}
    large: {body_size: 2000}
    retried: {path: /status/503}
