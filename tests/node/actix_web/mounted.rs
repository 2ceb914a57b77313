//! The example of an application that mounts the proxy.

#[path = "../../../examples/actix-app/main.rs"]
mod example;

use std::fs::File;
use std::net::SocketAddr;
use std::process::Command;

use actix_web::{App, HttpResponse, HttpServer, web};
use nix::sys::signal::Signal;
use serde_json::json;
use support::http2::{Frames, HEADERS, get, run};
use support::{Client, Folder, Process, Response, Upstream, free_ports, root, troop, wait_for};
use troop::web::Gateway;

use super::memory::pipeline;

/// The address of an application. It is only set for the copies of a test that run one.
const ADDRESS: &str = "APP_LISTEN";

/// A process can only have one node, so an application is another process of the current test.
struct Application {
    server: Client,
    admin: Client,
    process: Process,
    folder: Folder,
}

impl Application {
    /// In the copy of a test, this runs `main` and returns true.
    fn is_this_process(main: impl FnOnce()) -> bool {
        std::env::var_os(ADDRESS).map(|_| main()).is_some()
    }

    fn start(settings: &[(&str, &str)]) -> Self {
        let [server, admin] = free_ports();
        let folder = Folder::create();
        let log = File::create(folder.path("log")).expect("a file");

        let thread = std::thread::current();
        let mut command = Command::new(std::env::current_exe().expect("the binary of this test"));
        command.args([
            "--exact",
            thread.name().expect("the test's name"),
            "--nocapture",
        ]);
        command.env(ADDRESS, server.to_string());
        let (prefix, admin_listen) = (folder.path("prefix"), admin.to_string());
        let defaults = [
            ("prefix", prefix.as_str()),
            ("admin_listen", &admin_listen),
            ("status_listen", "off"),
            ("admin_gui_listen", "off"),
        ];
        for (name, value) in defaults.iter().chain(settings) {
            command.env(format!("TROOP_{}", name.to_uppercase()), value);
        }
        command
            .stdout(log.try_clone().expect("a handle"))
            .stderr(log);

        Self {
            server: Client::to(server),
            admin: Client::to(admin),
            process: Process(command.spawn().expect("the test runs")),
            folder,
        }
    }

    fn in_cluster(listen: SocketAddr, seeds: &[SocketAddr]) -> Self {
        let seeds: Vec<String> = seeds.iter().map(SocketAddr::to_string).collect();
        Self::start(&[
            ("cluster", "on"),
            ("cluster_secret", "a secret with enough characters!"),
            ("cluster_listen", &listen.to_string()),
            ("cluster_seeds", &seeds.join(",")),
        ])
    }

    /// Starts an application with one route for all paths.
    fn with_route_to(upstream: &Upstream) -> Self {
        let app = Self::start(&[]);
        wait_for("the application serves", || {
            app.server.responds_with(404, "/")
        });

        app.admin
            .add("/services", json!({"name": "s", "url": upstream.url()}));
        app.admin.add("/services/s/routes", json!({"paths": ["/"]}));
        app
    }

    /// Resident memory in bytes.
    fn resident(&self) -> usize {
        let sizes = std::fs::read_to_string(format!("/proc/{}/statm", self.process.0.id()));
        let pages = sizes
            .expect("Linux")
            .split(' ')
            .nth(1)
            .map(str::parse::<usize>);
        pages.expect("a second number").expect("a number") * 4_096
    }

    fn run(&self, arguments: &[&str]) -> support::Output {
        troop(
            &[arguments, &["-p", &self.folder.path("prefix")]].concat(),
            &[],
        )
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        if std::thread::panicking() {
            use std::io::Write;
            let _ = std::io::stderr().write_all(self.folder.read("log").as_bytes());
        }
    }
}

fn run_example() {
    example::main().expect("the example runs");
}

#[test]
fn two_applications_share_routes_keys_and_a_rate_limit() {
    if Application::is_this_process(run_example) {
        return;
    }
    let upstream = Upstream::start("from the upstream");
    let members = free_ports::<2>();
    let mut apps = members.map(|listen| Application::in_cluster(listen, &members));
    for app in &apps {
        wait_for("the node is open", || app.server.responds_with(404, "/"));
    }

    let file = std::fs::read_to_string(root().join("examples/actix-app/kong.yml")).expect("a file");
    // An hour could end during the test.
    let file = file
        .replace("http://localhost:9000", &upstream.url())
        .replace("hour:", "year:");
    let synced = apps[0].run(&["config", "sync", &apps[0].folder.write("kong.yml", file)]);
    assert!(synced.success, "{synced:?}");
    wait_for("both nodes have the configuration", || {
        apps[0].admin.post("/cluster/barrier", json!({})).json()["reached"] == true
    });

    for app in &apps {
        assert_eq!(
            app.server.get("/hello").text(),
            "Hello from the application\n"
        );
        let rejected = app.server.get("/orders");
        assert_eq!(
            (rejected.status, rejected.header("X-Served-By")),
            (401, Some("my-app"))
        );
    }
    let requests = apps.iter().cycle().take(7);
    let responses = requests.map(|app| app.server.get("/orders?apikey=alice-key").status);
    assert_eq!(
        responses.collect::<Vec<_>>(),
        [200, 200, 200, 200, 200, 429, 429]
    );

    // Pages from behind the proxy must not be able to call the Admin API.
    let origin = format!("http://{}", apps[0].server);
    let from_page = apps[0]
        .admin
        .send("GET", "/services", &[("Origin", &origin)], "");
    assert_eq!(from_page.status, 403);

    let reloaded = apps[0].run(&["reload"]);
    assert!(
        reloaded.stderr.contains("restart the program"),
        "{reloaded:?}"
    );

    apps[0].process.signal(Signal::SIGTERM);
    assert_eq!(apps[0].process.exit_code(), Some(0));
}

#[test]
fn the_proxy_responds_with_503_while_its_node_is_closed() {
    if Application::is_this_process(run_example) {
        return;
    }
    let [listen, absent] = free_ports();
    let app = Application::in_cluster(listen, &[absent]);

    wait_for("the application serves", || app.server.is_ok("/hello"));
    let message = "the gateway is not synchronized with its cluster";
    assert_eq!(app.server.get("/orders").expect(503)["message"], message);
}

#[test]
fn requests_are_rejected_if_the_clients_address_is_unknown() {
    let without_on_connect = async {
        let gateway = Gateway::start(None).await.expect("a node");
        let proxy = gateway.service();
        let server = HttpServer::new(move || App::new().default_service(proxy.clone()));
        let server = server.bind(std::env::var(ADDRESS).expect("an address"));
        server.expect("a port").run().await.expect("a server");
    };
    if Application::is_this_process(|| actix_rt::System::new().block_on(without_on_connect)) {
        return;
    }

    let app = Application::start(&[]);
    wait_for("the application serves", || app.server.accepts());
    assert_eq!(
        app.server.get("/").expect(500)["message"],
        "the client's address is unknown"
    );
}

#[test]
fn pipelines_take_little_memory_in_the_example() {
    if Application::is_this_process(run_example) {
        return;
    }
    let (upstream, requests) = Upstream::manual();
    let app = Application::with_route_to(&upstream);

    let before = app.resident();
    let _open = pipeline(app.server, &requests);
    let after = app.resident();
    assert!(after <= 2 * before, "{after} against {before}");
}

#[test]
fn bodies_and_websockets_pass_the_middleware_of_the_example() {
    if Application::is_this_process(run_example) {
        return;
    }
    let (upstream, requests) = Upstream::manual();
    let app = Application::with_route_to(&upstream);

    // All of this happens on one connection.
    let mut client = app.server.connect();
    client.send("GET /hello HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi");
    client.send("POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n");
    assert_eq!(client.response().text(), "Hello from the application\n");

    client.send("2\r\ncd\r\n0\r\n\r\n");
    let mut uploaded = requests.recv().expect("the upload");
    assert_eq!(upstream.requests()[0].text(), "abcd");
    uploaded.send("HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n");
    assert_eq!(client.response().header("X-Served-By"), Some("my-app"));

    let upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    client.send(format!("GET / HTTP/1.1\r\nHost: a\r\n{upgrade}"));
    let mut switching = requests.recv().expect("the handshake");
    switching.send(format!("HTTP/1.1 101 Switching\r\n{upgrade}"));
    assert!(client.read_until("\r\n\r\n").contains("my-app"));

    client.send(b"\x81\x82\0\0\0\0hi");
    switching.expect(b"\x81\x82\0\0\0\0hi");
    switching.send(b"\x81\x03you");
    client.expect(b"\x81\x03you");

    // What actix-web rejects must not reach the proxy without the middleware.
    assert_eq!(app.server.get("/?q=\"").status, 400);
}

#[test]
fn handlers_of_an_application_get_bodies_and_the_frames_of_websockets() {
    let with_handlers = async {
        let gateway = Gateway::start(None).await.expect("a node");
        let echo_frames = async |frames: web::Payload| {
            let mut response = HttpResponse::SwitchingProtocols();
            response.upgrade("websocket").streaming(frames)
        };
        let app = move || {
            App::new()
                .route("/", web::post().to(async |body: web::Bytes| body))
                .route("/", web::get().to(echo_frames))
        };

        let listener = std::net::TcpListener::bind(std::env::var(ADDRESS).expect("an address"));
        let (proxy, threads) = (gateway.service(), std::num::NonZeroUsize::MIN);
        let served = proxy.serve(listener.expect("a port"), threads, app).await;
        served.expect("a server");
        std::future::pending::<()>().await;
    };
    if Application::is_this_process(|| actix_rt::System::new().block_on(with_handlers)) {
        return;
    }
    let app = Application::start(&[]);
    wait_for("the application serves", || app.server.accepts());

    let (mut client, body) = (app.server.connect(), "x".repeat(200_000));
    client.send(
        "POST / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 200000\r\n\r\n",
    );
    client.expect("HTTP/1.1 100 Continue\r\n\r\n");
    client.send(&body);
    assert!(client.response().text() == body);

    client.send("GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n");
    assert!(client.read_until("\r\n\r\n").starts_with("HTTP/1.1 101"));
    client.send("frame");
    client.expect("frame");
}

/// Runs an `HttpServer` with HTTP/2, whose proxy only accepts that below `/http2`.
async fn run_http_server() {
    let gateway = Gateway::start(None).await.expect("a node");
    let proxy = gateway.service();
    let on_connect = proxy.on_connect();

    let server = HttpServer::new(move || {
        let with_http2 = web::scope("/http2").default_service(proxy.clone().accept_http2());
        App::new()
            .service(with_http2)
            .default_service(proxy.clone())
    });
    let server = server
        .workers(1)
        .on_connect(on_connect)
        .h1_allow_half_closed(false);
    let server = server.bind(std::env::var(ADDRESS).expect("an address"));
    server.expect("a port").run().await.expect("a server");
}

#[test]
fn an_http_server_gets_http2_only_by_choice_and_serves_no_pipelined_request() {
    if Application::is_this_process(|| actix_rt::System::new().block_on(run_http_server())) {
        return;
    }
    let upstream = Upstream::respond(|request| Response::ok(request.body.clone()));
    let app = Application::with_route_to(&upstream);

    run(async {
        let mut client = Frames::open(app.server.address).await;
        for (stream, path, status) in [(1, "/http2/a", "200"), (3, "/", "505")] {
            client.send(get(stream, path)).await;
            assert_eq!(client.until(|it| it.kind == HEADERS).await.status(), status);
        }
    });

    // Requests that wait for their responses may share a connection.
    let request = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi";
    let mut client = app.server.connect();
    for _ in 0..20 {
        client.send(request);
        assert_eq!(client.response().text(), "hi");
    }

    client.send(request.repeat(2));
    assert_eq!(client.response().text(), "hi");
    assert_eq!(client.rest().0, b"");
    assert_eq!(upstream.count(), 22);
}

#[test]
fn an_application_cannot_have_proxy_listen() {
    if Application::is_this_process(run_example) {
        return;
    }

    let [address] = free_ports();
    let mut app = Application::start(&[("proxy_listen", &address.to_string())]);
    assert_ne!(app.process.exit_code(), Some(0));
    assert!(
        app.folder
            .read("log")
            .contains("proxy_listen can't be used in an application")
    );
}
