"""One gateway with the plugin `probe`, and the servers that its code calls."""

import subprocess
from pathlib import Path

import pytest
from harness import Gateway, Lab, free_port, wait_for
from probe import Probe, Web

NGINX = """
daemon off; master_process off; pid pid; error_log stderr; events {}
http {
  access_log off; root .;
  client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
  server {
    listen 127.0.0.1:PLAIN; listen 127.0.0.1:SECURE ssl;
    ssl_certificate cert.pem; ssl_certificate_key key.pem; ssl_verify_client optional_no_ca;
    location / { add_header Set-Cookie a=1; add_header Set-Cookie b=2; return 200 "$request_method $request_uri"; }
    location /seen { return 200 "$http_via|$ssl_client_s_dn|$http_x_trace|$content_length"; }
    location /moved { return 302 /here; }
    location /sized { alias large; }
    location /chunked { alias large; add_trailer X-Sum 7; }
    location /closing { alias large; ssi on; ssi_types *; chunked_transfer_encoding off; }
    location /store { dav_methods PUT; }
    location /traces { client_body_temp_path traces; client_body_in_file_only on; proxy_pass http://127.0.0.1:PLAIN/empty; }
    location /empty { return 200; }
  }
}
"""

# The gateway looks for Penlight where Debian installs it, so the unpacked packages take the place of /usr/share.
MOUNT = 'mount --bind "$DEBIAN/usr/share" /usr/share && exec "$@"'
WITH_PENLIGHT = ["unshare", "--map-root-user", "--mount", "sh", "-c", MOUNT, "-"]


@pytest.fixture(scope="session")
def web(shared_lab: Lab) -> Web:
    folder, plain, secure = shared_lab.new_folder(), free_port(), free_port()
    certify = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem -subj /CN=web"
        " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    )
    subprocess.run(certify.split(), cwd=folder, check=True, capture_output=True)
    (folder / "large").write_text("0123456789" * 30_000)
    (folder / "nginx.conf").write_text(NGINX.replace("PLAIN", str(plain)).replace("SECURE", str(secure)))
    shared_lab.start("nginx", "-e", "stderr", "-p", folder, "-c", "nginx.conf", port=secure)
    return Web(folder, f"http://127.0.0.1:{plain}", f"https://127.0.0.1:{secure}")


@pytest.fixture(scope="session")
def redis(shared_lab: Lab) -> int:
    port = free_port()
    shared_lab.start("redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", port=port)
    return port


@pytest.fixture(scope="session")
def gateway(shared_lab: Lab, web: Web) -> Gateway:
    started = shared_lab.gateway(
        launcher=WITH_PENLIGHT,
        plugins="bundled,probe",
        lua_package_path=Path(__file__).parent / "?.lua",
        nginx_worker_processes=2,
        nginx_http_lua_shared_dict="notes 1m; lua_shared_dict small 16k; lua_shared_dict sessions 1m",
        lua_ssl_trusted_certificate=web.folder / "cert.pem",
        tracing_instrumentations="request",
        tracing_sampling_rate=1,
        router_flavor="traditional",
        untrusted_lua_sandbox_environment="kong.core_cache",
        untrusted_lua_sandbox_requires="resty.http,resty.openssl.digest",
    )
    started.admin("POST", "/services", {"name": "web", "url": web.url})
    started.admin("POST", "/services/web/routes", {"name": "run", "paths": ["/run"]})
    started.admin("POST", "/routes/run/plugins", {"name": "probe"})
    return started


@pytest.fixture(scope="session")
def lua(gateway: Gateway) -> Probe:
    probe = Probe(gateway)
    wait_for("both workers have run init_worker", lambda: probe("return ngx.shared.notes:get('started')") == [2])
    return probe
