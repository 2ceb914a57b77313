//! `kong start`, which runs the gateway in the background.

use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use support::{Client, Folder, Output, free_ports, output, program, wait_for};

/// A command of `kong`, which is another name of the program.
fn kong(folder: &Folder, arguments: &[&str], settings: &[(&str, &str)]) -> Output {
    let link = folder.path("kong");
    let _ = symlink(program(), &link);
    let mut command = Command::new(link);
    command.args(arguments).args(["-p", &folder.path("prefix")]);
    // its default port may be in use
    command.env("KONG_STATUS_LISTEN", "off");
    for (name, value) in settings {
        command.env(format!("KONG_{}", name.to_uppercase()), value);
    }
    output(&mut command)
}

#[test]
fn kong_start_returns_when_the_gateway_serves_requests() {
    let folder = Folder::create();
    let [admin, proxy] = free_ports();
    let settings = [
        ("admin_listen", admin.to_string()),
        ("proxy_listen", proxy.to_string()),
    ];
    let settings = settings
        .each_ref()
        .map(|(name, value)| (*name, value.as_str()));
    let started = kong(&folder, &["start"], &settings);
    let status = Client::to(admin).get("/status").status;
    let again = kong(&folder, &["start"], &settings);
    let stopped = kong(&folder, &["stop"], &[]);
    assert!(
        started.success && started.stdout == "Kong started\n",
        "{started:?}"
    );
    assert_eq!(status, 200);
    assert!(
        !again.success && again.stderr.contains("already running"),
        "{again:?}"
    );
    assert!(stopped.success, "{stopped:?}");
    assert!(folder.read("prefix/logs/error.log").contains("starting"));
}

#[test]
fn kong_start_prints_why_the_gateway_cannot_start() {
    let folder = Folder::create();
    let [taken] = free_ports();
    let _listener = std::net::TcpListener::bind(taken).expect("a free port");
    let listen = taken.to_string();
    let settings = [("proxy_listen", &*listen), ("admin_gui_listen", "off")];
    let failed = kong(&folder, &["start"], &settings);
    let reason = format!("Error: cannot listen on {taken} (proxy_listen)");
    assert!(
        !failed.success && failed.stderr.starts_with(&reason),
        "{failed:?}"
    );
}

#[test]
fn kong_start_prints_warnings_about_settings() {
    let folder = Folder::create();
    let [admin] = free_ports();
    let admin = admin.to_string();
    let settings = [
        ("admin_listen", admin.as_str()),
        ("proxy_listen", "off"),
        ("pasword", "abc"),
        ("declarative_config", "kong.yml"),
    ];
    let started = kong(&folder, &["start"], &settings);
    kong(&folder, &["stop"], &[]);
    assert!(started.success, "{started:?}");
    for warning in ["did you mean password?", "declarative_config has no effect"] {
        assert!(started.stderr.contains(warning), "{started:?}");
    }
}

#[test]
fn settings_of_postgresql_select_it_unless_database_is_set() {
    let folder = Folder::create();
    let [unused, proxy, admin] = free_ports();
    let port = unused.port().to_string();
    let (proxy, admin) = (proxy.to_string(), admin.to_string());
    let settings = [
        ("pg_host", "127.0.0.1"),
        ("pg_port", &port),
        ("proxy_listen", &proxy),
        ("admin_listen", &admin),
    ];
    for command in [&["migrations", "bootstrap"][..], &["start"]] {
        let failed = kong(&folder, command, &settings);
        kong(&folder, &["stop"], &[]);
        assert!(
            !failed.success && failed.stderr.contains("PostgreSQL"),
            "{failed:?}"
        );
    }
    let embedded = [settings[0], ("database", "embedded")];
    let created = kong(&folder, &["migrations", "bootstrap"], &embedded);
    assert!(created.success, "{created:?}");
}

#[test]
fn kong_start_warns_if_the_port_of_the_console_is_taken() {
    let folder = Folder::create();
    let [admin, proxy] = free_ports();
    let (admin, proxy) = (admin.to_string(), proxy.to_string());
    let settings = [("admin_listen", &*admin), ("proxy_listen", &*proxy)];
    let warning = "warning: the console is not available at 127.0.0.1:8002";
    wait_for("a start warns", || {
        // another test may have the port, and release it at any time
        let _taken = TcpListener::bind("127.0.0.1:8002");
        let started = kong(&folder, &["start"], &settings);
        kong(&folder, &["stop"], &[]);
        started.success && started.stderr.contains(warning)
    });
}

/// A gateway that `kong start -c` runs in the background. Stopped when it is dropped.
struct BackgroundGateway {
    folder: Folder,
    admin: Client,
}

impl BackgroundGateway {
    fn start(more: &str) -> Self {
        let folder = Folder::create();
        let [admin, proxy] = free_ports();
        let text = format!(
            "admin_listen = {admin}\nproxy_listen = {proxy}\nadmin_gui_listen = off\n\
             status_listen = off\n{more}\n"
        );
        let file = folder.write("my.conf", text);
        let gateway = Self {
            folder,
            admin: Client::to(admin),
        };
        let started = kong(&gateway.folder, &["start", "-c", &file], &[]);
        assert_eq!(started.stdout, "Kong started\n", "{started:?}");
        gateway
    }
}

impl Drop for BackgroundGateway {
    fn drop(&mut self) {
        kong(&self.folder, &["stop"], &[]);
    }
}

#[test]
fn kong_restart_keeps_the_settings_file() {
    let gateway = BackgroundGateway::start("");
    let restarted = kong(&gateway.folder, &["restart"], &[]);
    assert_eq!(
        restarted.stdout, "Kong stopped\nKong started\n",
        "{restarted:?}"
    );
    assert_eq!(gateway.admin.get("/status").status, 200);
}

#[test]
fn kong_start_does_not_wait_for_a_configuration_that_is_sent_later() {
    let gateway = BackgroundGateway::start("database = off");
    let config = json!({"config": "_format_version: '3.0'\nconsumers: [{username: anna}]\n"});
    gateway.admin.post("/config", config).expect(201);
}

#[test]
fn the_log_of_a_gateway_in_the_background_can_be_rotated() {
    let gateway = BackgroundGateway::start("");
    let log = gateway.folder.path("prefix/logs/error.log");
    std::fs::rename(&log, gateway.folder.path("old.log")).expect("renamed");
    let pid = gateway.folder.read("prefix/pids/troop.pid");
    let pid = Pid::from_raw(pid.trim().parse().expect("a number"));
    kill(pid, Signal::SIGUSR1).expect("it runs");
    wait_for("there is a new log", || {
        std::fs::read_to_string(&log).is_ok_and(|text| text.contains("reopening log files"))
    });
}

#[test]
fn kong_start_names_a_prefix_that_it_cannot_use() {
    let folder = Folder::create();
    let prefix = folder.write("prefix", "not a folder");
    let failed = kong(&folder, &["start"], &[]);
    assert!(
        !failed.success
            && failed
                .stderr
                .contains(&format!("cannot use the prefix {prefix}")),
        "{failed:?}"
    );
}
