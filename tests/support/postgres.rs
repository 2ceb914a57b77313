//! Real PostgreSQL servers on free ports of 127.0.0.1.

use std::fs::{File, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use tempfile::{NamedTempFile, TempDir};

use super::{Node, Process, certificates, free_ports, output, tool_path, wait_for};

const PASSWORD: &str = "kongpass";
/// [`PASSWORD`] as the server stores it (RFC 5803), with one iteration. With the usual 4,096,
/// logins of an unoptimized gateway can time out on a busy machine.
const STORED_PASSWORD: &str = "SCRAM-SHA-256$1:c2FsdC1vZi10aGUtdGVzdHMh$\
    UpLzUOznTcyZWdF4aAs2h5fy/9f1chd/IwB/IpSPX6s=:XmbJ8OnyoeRyT5t4hDpNnrEFEcWcAb5vt19eoivqkVg=";
const INITDB_OPTIONS: [&str; 3] = ["--no-sync", "--username=kong", "--auth=scram-sha-256"];

/// A running server with the empty database `kong`. It is killed when it is dropped.
pub struct PostgresServer {
    pub process: Process,
    pub port: u16,
    options: Vec<String>,
    folder: TempDir,
}

impl PostgresServer {
    pub fn start() -> Self {
        Self::start_in(new_folder(), Vec::new())
    }

    /// A server with a certificate for `localhost`. Returns the path of its authority too.
    pub fn with_tls() -> (Self, PathBuf) {
        let folder = new_folder();
        let authority = create_certificates(folder.path());
        let options = [
            "ssl=on",
            "ssl_cert_file=../server.pem",
            "ssl_key_file=../server.key",
        ];
        let options = options.iter().flat_map(|option| ["-c", option]);
        let server = Self::start_in(folder, options.map(str::to_owned).collect());
        (server, authority)
    }

    /// From its next start, the server also accepts clients from other networks. This is for tests
    /// in [namespaces](super::run_in_namespaces).
    pub fn accept_remote_clients(&mut self) {
        let rules = "host all all all scram-sha-256\nhost replication all all scram-sha-256\n";
        std::fs::write(self.data().join("pg_hba.conf"), rules).expect("written");
        self.options.extend(["-h", "0.0.0.0"].map(str::to_owned));
    }

    fn start_in(folder: TempDir, options: Vec<String>) -> Self {
        copy(&initialized_directory(), &folder.path().join("data"));
        let [address] = free_ports();
        let server = Self::launch(folder, address.port(), options);
        server.run("postgres", "CREATE DATABASE kong");
        server
    }

    /// A server that isn't running yet, with a copy of this one's files. It is set up as a standby.
    pub fn base_backup(&self) -> Self {
        let folder = new_folder();
        let mut command = Command::new("pg_basebackup");
        command
            .args([
                "--write-recovery-conf",
                "--checkpoint=fast",
                "--no-sync",
                "-D",
            ])
            .arg(folder.path().join("data"))
            .arg("-d")
            .arg(self.address("kong"));
        let copied = output(&mut command);
        assert!(copied.success, "{}", copied.stderr);

        let [address] = free_ports();
        let mut ended = Process(Command::new("true").spawn().expect("it runs"));
        ended.exit_code();
        Self {
            process: ended,
            port: address.port(),
            options: Vec::new(),
            folder,
        }
    }

    /// An asynchronous standby that has streamed all changes so far, and has then stopped.
    pub fn stopped_standby(&self) -> Self {
        let mut standby = self.base_backup();
        standby.restart();
        let end = self.query("SELECT pg_current_wal_flush_lsn()");
        wait_for("the standby has caught up", || {
            standby.query(&format!("SELECT pg_last_wal_replay_lsn() >= '{end}'")) == "t"
                && self.query("SELECT sync_state FROM pg_stat_replication") == "async"
        });
        standby.kill();
        standby
    }

    /// Starts a stopped standby at this port, and promotes it.
    pub fn promote(&mut self, port: u16) {
        self.port = port;
        self.restart();
        assert_eq!(self.query("SELECT pg_promote()"), "t");
    }

    /// Starts a base backup at this port, with a recovery to the time of the backup.
    pub fn recover(&mut self, port: u16) {
        let target = [
            "recovery_target=immediate",
            "recovery_target_action=promote",
        ];
        let options = target.iter().flat_map(|option| ["-c", option]);
        self.options.extend(options.map(str::to_owned));
        self.port = port;
        self.restart();
        wait_for("the recovery has ended", || {
            self.query("SELECT pg_is_in_recovery()") == "f"
        });
    }

    /// A backup of the database by `pg_dump`.
    pub fn dump(&self) -> NamedTempFile {
        let file = NamedTempFile::new().expect("a file");
        let mut command = Command::new("pg_dump");
        command.args(["--format=custom", "--no-sync", "--file"]);
        let done = output(command.arg(file.path()).arg(self.address("kong")));
        assert!(done.success, "{}", done.stderr);
        file
    }

    /// Replaces the database by a backup, with `pg_restore`.
    pub fn restore(&self, backup: &NamedTempFile) {
        self.recreate();
        let mut command = Command::new("pg_restore");
        command.args(["--single-transaction", "--dbname"]);
        let done = output(command.arg(self.address("kong")).arg(backup.path()));
        assert!(done.success, "{}", done.stderr);
    }

    /// Replaces the database by one without tables.
    pub fn recreate(&self) {
        self.run("postgres", "DROP DATABASE kong WITH (FORCE)");
        self.run("postgres", "CREATE DATABASE kong");
    }

    /// A standby that has all changes which this server confirms.
    pub fn standby(&self) -> Self {
        let mut standby = self.base_backup();
        standby.restart();
        self.query("ALTER SYSTEM SET synchronous_standby_names = '*'");
        self.query("SELECT pg_reload_conf()");
        wait_for("the standby is synchronous", || {
            self.query("SELECT sync_state FROM pg_stat_replication") == "sync"
        });
        standby
    }

    /// Makes a standby the primary at this port.
    pub fn take_over(&mut self, port: u16) {
        self.kill();
        let data = self.data();
        // otherwise it would wait for a standby of its own
        let settings = std::fs::read_to_string(data.join("postgresql.auto.conf"));
        let settings = settings.expect("settings");
        let settings = settings
            .lines()
            .filter(|line| !line.contains("synchronous"));
        let settings: Vec<&str> = settings.collect();
        std::fs::write(data.join("postgresql.auto.conf"), settings.join("\n")).expect("written");
        std::fs::remove_file(data.join("standby.signal")).expect("it was a standby");
        self.port = port;
        self.restart();
    }

    fn launch(folder: TempDir, port: u16, options: Vec<String>) -> Self {
        let mut server = Self {
            process: spawn(&folder, port, &options, &[]),
            port,
            options,
            folder,
        };
        server.wait_until_ready();
        server
    }

    fn wait_until_ready(&mut self) {
        wait_for("PostgreSQL responds", || {
            let ended = self.process.0.try_wait().expect("a child");
            assert!(ended.is_none(), "PostgreSQL ended");
            TcpStream::connect(("127.0.0.1", self.port)).is_ok()
                && output(psql(&self.address("postgres")).arg("SELECT 1")).success
        });
    }

    /// Stops all processes of the server at once, without a checkpoint, as when a machine fails.
    /// After SIGKILL, some would continue for a moment, and could show changes that the standby
    /// lacks.
    pub fn kill(&mut self) {
        if matches!(self.process.0.try_wait(), Ok(None)) {
            self.process.signal(Signal::SIGQUIT);
            self.process.exit_code();
        }
    }

    /// Starts the server again, on the same port and with its data.
    pub fn restart(&mut self) {
        self.restart_with(&[]);
    }

    /// Restarts the server with a clock that is this many seconds ahead, or behind if negative.
    pub fn shift_clock(&mut self, seconds: i64) {
        // It stops normally, because a crash would empty the unlogged tables.
        self.process.signal(Signal::SIGINT);
        self.process.exit_code();

        self.restart_with(&[
            ("LD_PRELOAD", &tool_path("LIBFAKETIME")),
            ("FAKETIME", &format!("{seconds:+}")),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ]);
    }

    fn restart_with(&mut self, environment: &[(&str, &str)]) {
        self.kill();
        self.process = spawn(&self.folder, self.port, &self.options, environment);
        self.wait_until_ready();
    }

    /// The settings of a node that uses the database.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        vec![
            ("database", "postgres".to_owned()),
            ("pg_port", self.port.to_string()),
            ("pg_password", PASSWORD.to_owned()),
            ("pg_timeout", "2000".to_owned()),
        ]
    }

    /// Starts a node that uses the database, after migrating it.
    pub fn node(&self, more: &[(&str, &str)]) -> Node {
        self.bootstrap_then(more, Node::start)
    }

    /// Creates Troop's tables, unless they exist.
    pub fn bootstrap(&self) {
        self.bootstrap_then(&[], |_| ());
    }

    fn bootstrap_then<T>(
        &self,
        more: &[(&str, &str)],
        next: impl FnOnce(&[(&str, &str)]) -> T,
    ) -> T {
        let settings = self.settings();
        let mut settings: Vec<(&str, &str)> = settings
            .iter()
            .map(|(name, value)| (*name, value.as_str()))
            .collect();
        settings.extend(more);
        let folder = super::Folder::create();
        let prefix = folder.path("prefix");
        let arguments = ["migrations", "bootstrap", "-p", &prefix];
        let migrated = super::troop(&arguments, &settings);
        assert!(migrated.success, "{}", migrated.stderr);
        next(&settings)
    }

    /// A connection string.
    pub fn address(&self, database: &str) -> String {
        format!(
            "postgres://kong:{PASSWORD}@127.0.0.1:{}/{database}",
            self.port
        )
    }

    /// The result of a query, with a line for each row.
    pub fn query(&self, sql: &str) -> String {
        self.run("kong", sql)
    }

    /// Like `query`, in another database.
    pub fn run(&self, database: &str, sql: &str) -> String {
        let done = output(psql(&self.address(database)).arg(sql));
        assert!(done.success, "{sql}: {}", done.stderr);
        done.stdout.trim_end().to_owned()
    }

    /// Locks a table until the result is dropped.
    pub fn lock(&self, table: &str) -> Process {
        let mut command = psql(&self.address("kong"));
        command.arg(format!("BEGIN; LOCK {table}")).arg("--file=-");
        let session = command.stdin(std::process::Stdio::piped()).spawn();
        let session = Process(session.expect("psql starts"));
        let locks = "SELECT 1 FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND granted";
        wait_for("the table is locked", || !self.query(locks).is_empty());
        session
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }
}

/// A data directory to copy, as `initdb` takes seconds. The first test that needs it creates it
/// beside the program, and others wait for that.
fn initialized_directory() -> PathBuf {
    let version = output(Command::new("postgres").arg("--version")).stdout;
    let mut inputs = DefaultHasher::new();
    (version, INITDB_OPTIONS, STORED_PASSWORD).hash(&mut inputs);
    let name = format!("postgres-{:x}", inputs.finish());
    let directory = Path::new(super::program()).with_file_name(name);
    let lock = File::create(directory.with_extension("lock")).expect("a lock's file");
    lock.lock().expect("locked");
    if directory.exists() {
        return directory;
    }
    let folder = new_folder();
    let [password, data] = ["password", "data"].map(|name| folder.path().join(name));
    std::fs::write(&password, STORED_PASSWORD).expect("written");
    let mut initdb = Command::new("initdb");
    initdb.args(INITDB_OPTIONS).arg("--pwfile").arg(password);
    let created = output(initdb.arg("-D").arg(&data));
    assert!(created.success, "{}", created.stderr);
    // a test that is killed must not leave half of it
    let partial = directory.with_extension("partial");
    let _ = std::fs::remove_dir_all(&partial);
    copy(&data, &partial);
    std::fs::rename(partial, &directory).expect("renamed");
    directory
}

/// Copies a directory with its permissions.
fn copy(from: &Path, to: &Path) {
    let copied = output(Command::new("cp").arg("-a").args([from, to]));
    assert!(copied.success, "{}", copied.stderr);
}

fn spawn(folder: &TempDir, port: u16, options: &[String], environment: &[(&str, &str)]) -> Process {
    let log = File::create(folder.path().join("log")).expect("created");
    let mut command = Command::new("postgres");
    command
        .arg("-D")
        .arg(folder.path().join("data"))
        .args(["-p", &port.to_string(), "-h", "127.0.0.1"])
        // only the tests' processes are killed, not the machine
        .args(["-c", "fsync=off", "-c", "unix_socket_directories="])
        .args(options)
        .envs(environment.iter().copied())
        .stdin(Stdio::null())
        .stdout(log.try_clone().expect("a second handle"))
        .stderr(log);
    Process(command.spawn().expect("PostgreSQL starts"))
}

fn psql(address: &str) -> Command {
    let mut command = Command::new("psql");
    command.args(["-XAtq", "-v", "ON_ERROR_STOP=1", address, "-c"]);
    command
}

fn new_folder() -> TempDir {
    tempfile::tempdir().expect("a folder")
}

/// Creates a CA and a certificate for `localhost`. Returns the path of the CA's certificate.
fn create_certificates(folder: &Path) -> PathBuf {
    let paths = certificates::create(folder, "localhost");
    for path in &paths {
        std::fs::set_permissions(path, Permissions::from_mode(0o600)).expect("it is ours");
    }
    let [authority, ..] = paths;
    authority
}
