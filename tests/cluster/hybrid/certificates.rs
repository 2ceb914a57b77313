//! The certificates that control planes and data planes accept, and what both say about others.
//!
//! The folder `version-1` has certificates with X.509 version 1, which current tools no longer
//! create. `shared` is like that of Kong's `hybrid gen_cert`: P-384, signed with SHA-256, with the
//! serial number 0. `issued` is what `openssl x509 -req` of OpenSSL 3.0 makes with the key of `ca`.

use std::net::TcpListener;
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair,
};
use rustls::server::Acceptor;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, ServerConfig, ServerConnection};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use support::{Folder, Node, free_ports, wait_for};

use super::{Pair, control_plane, data_plane, data_planes, ready, start_data_plane, wait_for_log};

const NAME: &str = "control.test";

fn version_1(name: &str) -> Pair {
    let path = support::root().join("tests/cluster/hybrid/version-1");
    let path = path.join(name).display().to_string();
    Pair {
        certificate: format!("{path}.crt"),
        key: format!("{path}.key"),
    }
}

fn parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::new([name.to_owned()]).expect("a valid name");
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

fn expired(mut parameters: CertificateParams) -> CertificateParams {
    parameters.not_after = rcgen::date_time_ymd(2020, 2, 3);
    parameters
}

fn self_signed(parameters: &CertificateParams) -> Pair {
    let key = KeyPair::generate().expect("a key");
    Pair {
        certificate: parameters.self_signed(&key).expect("a certificate").pem(),
        key: key.serialize_pem(),
    }
}

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl Authority {
    fn create(name: &str, parent: Option<&Self>) -> Self {
        let mut parameters = parameters(name);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let certificate = match parent {
            Some(parent) => parameters.signed_by(&key, &parent.issuer),
            None => parameters.self_signed(&key),
        };
        Self {
            certificate: certificate.expect("a certificate").pem(),
            issuer: Issuer::new(parameters, key),
        }
    }

    /// The certificate is followed by that of the authority, as cert-manager does it.
    fn issue(&self, parameters: &CertificateParams) -> Pair {
        let key = KeyPair::generate().expect("a key");
        let certificate = parameters.signed_by(&key, &self.issuer);
        Pair {
            certificate: certificate.expect("a certificate").pem() + &self.certificate,
            key: key.serialize_pem(),
        }
    }

    fn settings(&self) -> [(&str, &str); 3] {
        pki(&self.certificate, NAME)
    }
}

fn pki<'a>(authority: &'a str, server_name: &'a str) -> [(&'a str, &'a str); 3] {
    [
        ("cluster_mtls", "pki"),
        ("cluster_ca_cert", authority),
        ("cluster_server_name", server_name),
    ]
}

/// Waits until a data plane has logged why it can't connect.
#[track_caller]
fn assert_rejected(data: &Node, reason: &str) {
    wait_for_log(data, reason);
    assert!(!ready(data));
}

#[test]
fn a_shared_certificate_from_kong_works() {
    let (pair, [address]) = (version_1("shared"), free_ports());
    let control = control_plane(address, &pair, &[]);

    // As in Kong, another server name has no effect with a shared certificate.
    let _data = data_plane(address, &pair, &[("cluster_server_name", "kong-cluster")]);
    assert_eq!(data_planes(&control).len(), 1);
}

#[test]
fn a_shared_certificate_must_be_the_same_on_both_sides() {
    let [own, other] = [(); 2].map(|()| self_signed(&parameters("kong_clustering")));
    let [address] = free_ports();
    let control = control_plane(address, &own, &[]);

    let data = start_data_plane(address, &other, &[]);
    assert_rejected(&data, "all nodes need the same one");
    wait_for_log(&control, "all nodes need the same certificate");

    // This data plane trusts the control plane, so it is the control plane that objects.
    let trusting = start_data_plane(address, &other, &pki(&own.certificate, "kong_clustering"));
    assert_rejected(
        &trusting,
        "the control plane rejects this node's cluster_cert",
    );
    wait_for_log(&control, "the data plane's certificate differs");
    assert!(data_planes(&control).is_empty());
}

#[test]
fn an_expired_shared_certificate_is_rejected_until_it_is_replaced() {
    let folder = Folder::create();
    let write = |pair: Pair| Pair {
        certificate: folder.write("cluster.crt", pair.certificate),
        key: folder.write("cluster.key", pair.key),
    };
    let files = write(self_signed(&expired(parameters("kong_clustering"))));
    let [address] = free_ports();
    let control = control_plane(address, &files, &[]);
    let data = start_data_plane(address, &files, &[]);
    assert_rejected(
        &data,
        "the control plane's certificate expired on 2020-02-03",
    );
    wait_for_log(&control, "it has expired");

    write(self_signed(&parameters("kong_clustering")));
    control.reload();
    data.reload();
    wait_for("the data plane is ready", || ready(&data));
}

#[test]
fn a_server_with_the_shared_certificate_but_another_key_is_rejected() {
    let pair = version_1("shared");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let other_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("a key");
    let other_key = PrivateKeyDer::Pkcs8(other_key.serialize_der().into());
    let other_key = provider.key_provider.load_private_key(other_key);
    let certificate = CertificateDer::from_pem_file(&pair.certificate).expect("a certificate");
    let mismatched = CertifiedKey::new(vec![certificate], other_key.expect("a usable key"));
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("TLS versions")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(mismatched)));

    let server = std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().expect("a connection");
        let mut connection = ServerConnection::new(Arc::new(config)).expect("a connection");
        connection.complete_io(&mut socket).expect_err("an alert")
    });
    let _data = start_data_plane(address, &pair, &[]);

    let error = server.join().expect("the server ends");
    let error = error.get_ref().and_then(|inner| inner.downcast_ref());
    let alert = rustls::Error::AlertReceived(AlertDescription::DecryptError);
    assert_eq!(error, Some(&alert));
}

#[test]
fn pki_works_with_an_intermediate_authority() {
    let root = Authority::create("root.test", None);
    let intermediate = Authority::create("intermediate.test", Some(&root));
    let [address] = free_ports();
    let own = intermediate.issue(&parameters("*.test"));
    let control = control_plane(address, &own, &root.settings());

    // Kong fails with the second: it needs the root, which cert-manager doesn't always provide.
    let pair = intermediate.issue(&parameters("data.example"));
    let _with_root = data_plane(address, &pair, &root.settings());
    let _with_intermediate = data_plane(address, &pair, &intermediate.settings());

    // Kong's documentation also names this setting for the authority.
    let trusted = [
        ("cluster_mtls", "pki"),
        ("lua_ssl_trusted_certificate", &root.certificate),
        ("cluster_server_name", NAME),
    ];
    let _with_trusted_certificate = data_plane(address, &pair, &trusted);
    assert_eq!(data_planes(&control).len(), 3);
}

#[test]
fn pki_accepts_what_openssl_accepts() {
    // This one has version 1, and its name is only in the common name.
    let (issued, authority) = (version_1("issued"), version_1("ca").certificate);
    let [address, other_address] = free_ports();
    let _control = control_plane(address, &issued, &pki(&authority, NAME));
    data_plane(address, &issued, &pki(&authority, NAME));

    // This one is its own authority.
    let folder = Folder::create();
    let pair = Pair::generate(&folder);
    let own_authority = pki(&pair.certificate, "kong_clustering");
    let control = control_plane(other_address, &pair, &own_authority);
    data_plane(other_address, &pair, &own_authority);

    // Neither exception lets in the certificate of a stranger, even with the authority's name.
    let mut forged = parameters("kong_clustering");
    forged.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    for stranger in [version_1("shared"), self_signed(&forged)] {
        let data = start_data_plane(other_address, &stranger, &own_authority);
        assert_rejected(&data, "not issued by the other node's cluster_ca_cert");
    }
    assert_eq!(data_planes(&control).len(), 1);
}

#[test]
fn a_control_plane_says_why_it_rejects_a_certificate() {
    let authority = Authority::create("root.test", None);
    let [address] = free_ports();
    let own = authority.issue(&parameters(NAME));
    let control = control_plane(address, &own, &authority.settings());

    let mut only_for_servers = parameters("data.test");
    only_for_servers.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let foreign = Authority::create("root.test", None);
    for (pair, on_data_plane, on_control_plane) in [
        (
            foreign.issue(&parameters("data.test")),
            "not issued by the other node's cluster_ca_cert",
            "the data plane's certificate is not issued by cluster_ca_cert",
        ),
        (
            authority.issue(&expired(parameters("data.test"))),
            "it has expired",
            "the data plane's certificate expired on 2020-02-03",
        ),
        (
            authority.issue(&only_for_servers),
            "wrong extended key usage",
            "a data plane clientAuth",
        ),
    ] {
        let data = start_data_plane(address, &pair, &authority.settings());
        assert_rejected(&data, on_data_plane);
        wait_for_log(&control, on_control_plane);
    }
    assert!(data_planes(&control).is_empty());
}

#[test]
fn with_pki_a_data_plane_cannot_pose_as_the_control_plane() {
    let authority = Authority::create("root.test", None);
    let [address] = free_ports();
    let pair = authority.issue(&parameters("data.test"));
    let impostor = control_plane(address, &pair, &authority.settings());

    let data = start_data_plane(address, &pair, &authority.settings());
    assert_rejected(&data, "is not for control.test, but for [data.test]");
    wait_for_log(&impostor, "it doesn't have the name in cluster_server_name");
}

#[test]
fn a_data_plane_is_disconnected_when_its_authority_is_removed() {
    let [old, new] = ["old.test", "new.test"].map(|name| Authority::create(name, None));
    let folder = Folder::create();
    let file = folder.write("ca.crt", format!("{}{}", old.certificate, new.certificate));
    let [address] = free_ports();
    let control = control_plane(address, &new.issue(&parameters(NAME)), &pki(&file, NAME));
    let [with_old, _with_new] = [&old, &new].map(|authority| {
        let pair = authority.issue(&parameters("data.test"));
        data_plane(address, &pair, &new.settings())
    });

    folder.write("ca.crt", &new.certificate);
    control.reload();
    wait_for_log(&with_old, "not issued by the other node's cluster_ca_cert");
    let listed = data_planes(&control);
    let connected = listed.iter().filter(|it| it["troop_state"] == "current");
    assert_eq!(connected.count(), 1);
}

#[test]
fn a_load_balancer_sees_the_server_name_that_kong_would_send() {
    let authority = Authority::create("root.test", None);
    let pair = authority.issue(&parameters("data.test"));
    let with_pki = authority.settings();

    for (settings, expected) in [(&[][..], "kong_clustering"), (&with_pki[..], NAME)] {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let balancer = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().expect("a connection");
            let mut acceptor = Acceptor::default();
            loop {
                assert!(acceptor.read_tls(&mut socket).expect("bytes") > 0);
                if let Ok(Some(accepted)) = acceptor.accept() {
                    return accepted.client_hello().server_name().map(str::to_owned);
                }
            }
        });

        let _data = start_data_plane(address, &pair, settings);
        let name = balancer.join().expect("the load balancer ends");
        assert_eq!(name.as_deref(), Some(expected));
    }
}

#[test]
fn a_data_plane_says_when_it_has_reached_something_else() {
    // The proxy stands for a load balancer that ends TLS, and the Admin API for the wrong port.
    let (other, pair) = (Node::start(&[]), version_1("shared"));
    for address in [other.tls, other.admin.address] {
        let data = start_data_plane(address, &pair, &[]);
        assert_rejected(&data, "must pass TCP on without ending TLS");
    }
}
