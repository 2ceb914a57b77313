//! Troop connects to PostgreSQL wherever `psql` does with the same level of verification.

use std::process::Command;

use serde_json::json;
use support::{Folder, Output, PostgresServer, output, shell, troop, wait_for};

/// Creates `NAME.crt` and `NAME.key` for each kind of certificate. An unrelated CA has the same
/// name as the real one.
const CERTIFICATES: &str = r#"
set -e
key() { openssl ecparam -name prime256v1 -genkey -out $1.key; chmod 600 $1.key; }
own() { n=$1 cn=$2; shift 2; key $n; openssl req -x509 -key $n.key -subj /CN=$cn -out $n.crt "$@"; }
issue() {
    [ -e $1.key ] || key $1
    openssl req -new -x509v1 -config /dev/null -key $1.key -subj /CN=$2 -CA $3.crt -CAkey $3.key \
        ${4:+-addext $4} $5 -out $1.crt
    cat $3.crt >> $1.crt
}
own ca root
own unrelated root
own shallow shallow -addext basicConstraints=critical,CA:TRUE,pathlen:0 -config /dev/null
own limited limited -addext 'nameConstraints=permitted;DNS:example.com'
own self-signed db -addext subjectAltName=DNS:localhost
own self-signed-common-name localhost
issue usual db ca subjectAltName=DNS:localhost
issue address db ca subjectAltName=IP:127.0.0.1
issue version-1 localhost ca
openssl x509 -text -in version-1.crt | grep -q 'Version: 1'
openssl genrsa -out version-1-rsa.key 2048
issue version-1-rsa localhost ca
issue common-name localhost ca basicConstraints=CA:FALSE
issue overridden-common-name localhost ca subjectAltName=DNS:db
issue issued-ca localhost ca basicConstraints=CA:TRUE
issue intermediate intermediate ca basicConstraints=CA:TRUE
issue below-intermediate localhost intermediate
issue below-version-1 localhost version-1
issue below-server localhost usual
issue too-deep too-deep shallow basicConstraints=CA:TRUE
issue below-too-deep localhost too-deep
issue outside-limit localhost limited subjectAltName=DNS:localhost
issue for-clients localhost ca extendedKeyUsage=clientAuth
issue expired localhost ca '' '-not_before 20200101000000Z -not_after 20200102000000Z'
issue forged localhost unrelated
issue client kong ca
"#;

/// A server, and the certificates that it can have.
struct Lab {
    server: PostgresServer,
    folder: Folder,
}

impl Lab {
    fn create() -> Self {
        let folder = Folder::create();
        let created = shell(&format!("cd {}\n{CERTIFICATES}", folder.path("")));
        assert!(created.success, "{}", created.stderr);
        Self {
            server: PostgresServer::start(),
            folder,
        }
    }

    fn certificate(&self, name: &str) -> String {
        self.folder.path(&format!("{name}.crt"))
    }

    fn set(&self, setting: &str, value: &str) {
        self.server
            .query(&format!("ALTER SYSTEM SET {setting} = '{value}'"));
    }

    fn present(&mut self, name: &str) {
        self.set("ssl", "on");
        self.set("ssl_cert_file", &self.certificate(name));
        self.set("ssl_key_file", &self.folder.path(&format!("{name}.key")));
        self.server.restart();
    }

    fn url(&self, host: &str, query: &str) -> String {
        let url = self.server.address("kong").replace("127.0.0.1", host);
        format!("{url}?{query}")
    }

    /// What Troop prints if it can't connect with these settings.
    fn refusal_with_settings(&self, more: &[(&str, &str)]) -> Option<String> {
        let own = self.server.settings();
        let own = own.iter().map(|(name, value)| (*name, value.as_str()));
        let settings: Vec<_> = own.chain(more.iter().copied()).collect();
        let prefix = self.folder.path("prefix");
        let done = troop(&["migrations", "list", "-p", &prefix], &settings);
        refusal(done, "Database needs bootstrapping")
    }

    fn refusal_with_url(&self, url: &str) -> Option<String> {
        let prefix = self.folder.path("prefix");
        let arguments = ["migrate-from-kong", "--dry-run", "-p", &prefix, url];
        refusal(troop(&arguments, &[]), "doesn't contain the tables of Kong")
    }

    /// Whether Troop and `psql` both connect. Fails if they disagree.
    fn connects(&self, host: &str, mode: &str, authority: &str, case: &str) -> bool {
        let authority = self.certificate(authority);
        let url = match mode {
            "prefer" | "require" => self.url(host, &format!("sslmode={mode}")),
            _ => self.url(host, &format!("sslmode={mode}&sslrootcert={authority}")),
        };
        let settings = [
            ("pg_host", host),
            ("pg_ssl", "on"),
            (
                "pg_ssl_verify",
                if mode == "require" { "off" } else { "on" },
            ),
            ("lua_ssl_trusted_certificate", authority.as_str()),
        ];
        let refusal = match mode {
            "require" | "verify-full" => self.refusal_with_settings(&settings),
            _ => self.refusal_with_url(&url),
        };

        let psql = psql(&url);
        let context = format!("{case}, {mode}: {refusal:?} {psql:?}");
        assert_eq!(refusal.is_none(), psql.success, "{context}");
        psql.success
    }
}

fn refusal(done: Output, once_connected: &str) -> Option<String> {
    Some(done.stdout + &done.stderr).filter(|text| !text.contains(once_connected))
}

fn psql(url: &str) -> Output {
    output(Command::new("psql").args(["-X", "-w", url, "-c", "SELECT 1"]))
}

/// Checks certificates with the CA to trust, and whether `verify-ca` and `verify-full` accept them.
fn compare_with_psql(lab: &mut Lab, cases: &[(&str, &str, bool, bool)]) {
    for &(name, authority, is_signed, is_verified) in cases {
        lab.present(name);
        for (mode, expected) in [
            ("require", true),
            ("verify-ca", is_signed),
            ("verify-full", is_verified),
        ] {
            let connects = lab.connects("localhost", mode, authority, name);
            assert_eq!(connects, expected, "{name}, {mode}");
        }
    }
}

#[test]
#[ignore = "needs openssl, postgres"]
fn the_certificates_that_psql_accepts_are_accepted() {
    let cases = [
        ("usual", "ca", true, true),
        ("version-1", "ca", true, true),
        ("common-name", "ca", true, true),
        ("issued-ca", "ca", true, true),
        ("below-intermediate", "ca", true, true),
        ("self-signed", "self-signed", true, true),
        (
            "self-signed-common-name",
            "self-signed-common-name",
            true,
            true,
        ),
    ];
    compare_with_psql(&mut Lab::create(), &cases);
}

#[test]
#[ignore = "needs openssl, postgres"]
fn the_certificates_that_psql_rejects_are_rejected() {
    let cases = [
        ("overridden-common-name", "ca", true, false),
        ("self-signed", "ca", false, false),
        ("forged", "ca", false, false),
        ("expired", "ca", false, false),
        ("for-clients", "ca", false, false),
        ("below-version-1", "ca", false, false),
        ("below-server", "ca", false, false),
        ("below-too-deep", "shallow", false, false),
        ("outside-limit", "limited", false, false),
    ];
    compare_with_psql(&mut Lab::create(), &cases);
}

#[test]
#[ignore = "needs openssl, postgres"]
fn each_mode_works_with_tls_1_2_with_an_address_and_without_tls() {
    let mut lab = Lab::create();
    assert!(lab.connects("localhost", "prefer", "ca", "no TLS"));
    assert!(!lab.connects("localhost", "require", "ca", "no TLS"));

    lab.set("ssl_max_protocol_version", "TLSv1.2");
    let cases = ["version-1", "version-1-rsa"].map(|name| (name, "ca", true, true));
    compare_with_psql(&mut lab, &cases);
    assert!(lab.connects("localhost", "prefer", "ca", "version 1"));
    assert!(!lab.connects("127.0.0.1", "verify-full", "ca", "another name"));

    let verify = [("pg_ssl", "on"), ("pg_ssl_verify", "on")];
    let message = lab.refusal_with_settings(&verify).expect("an unknown CA");
    assert!(
        message.contains("to lua_ssl_trusted_certificate"),
        "{message}"
    );

    lab.present("address");
    assert!(lab.connects("127.0.0.1", "verify-full", "ca", "an address"));
}

#[test]
#[ignore = "needs openssl, postgres"]
fn a_client_certificate_is_presented() {
    let mut lab = Lab::create();
    let rules = "hostssl kong all all cert\nhost postgres all all scram-sha-256\n";
    lab.set("hba_file", &lab.folder.write("pg_hba.conf", rules));
    lab.set("ssl_ca_file", &lab.certificate("ca"));
    lab.present("usual");

    for (name, expected) in [("client", true), ("forged", false)] {
        let key = lab.folder.path(&format!("{name}.key"));
        let query = format!(
            "sslmode=require&sslcert={}&sslkey={key}",
            lab.certificate(name)
        );
        let url = lab.url("localhost", &query);
        let refusal = lab.refusal_with_url(&url);
        assert_eq!(psql(&url).success, expected, "{name}");
        assert_eq!(refusal.is_none(), expected, "{refusal:?}");
    }
}

#[test]
#[ignore = "needs openssl, postgres"]
fn nodes_share_changes_over_tls_also_after_a_restart_of_the_server() {
    let mut lab = Lab::create();
    lab.present("version-1");
    let authority = lab.certificate("ca");
    let settings = [
        ("pg_host", "localhost"),
        ("pg_ssl", "on"),
        ("pg_ssl_verify", "on"),
        ("lua_ssl_trusted_certificate", authority.as_str()),
    ];
    let [first, second] = [(); 2].map(|()| lab.server.node(&settings));

    for name in ["before", "after"] {
        // The row is larger than the buffers between the driver and the server.
        let consumer = json!({"username": name, "custom_id": name.repeat(100_000)});
        wait_for("the change is stored", || {
            first.admin.post("/consumers", consumer.clone()).status == 201
        });
        wait_for("the other node has the change", || {
            second.admin.is_ok(&format!("/consumers/{name}"))
        });

        let encrypted = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
                         WHERE application_name = 'troop'";
        assert_eq!(lab.server.query(encrypted), "t");
        lab.server.restart();
    }
}
